// Package bruit calls a node's HTTP API with the standard library.
package bruit

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"
)

// The timeout has to exceed the wait of a pull.
var client = http.Client{Timeout: 15 * time.Second}

// Post sends a request to the node in BRUIT_NODE, and returns the response's body.
// While the node is unavailable it retries until ctx ends, so a publish may be stored twice.
// It always makes one attempt, and never abandons one that is under way.
func Post(ctx context.Context, target string, body []byte) ([]byte, error) {
	for {
		content, retry, err := postOnce(target, body)
		if !retry {
			return content, err
		}
		log.Print(err)
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(time.Second):
		}
	}
}

func postOnce(target string, body []byte) (content []byte, retry bool, err error) {
	node := os.Getenv("BRUIT_NODE")
	if node == "" {
		node = "127.0.0.1:4151"
	}
	response, err := client.Post("http://"+node+target, "application/json", bytes.NewReader(body))
	if err != nil {
		return nil, true, err
	}
	defer response.Body.Close()
	if content, err = io.ReadAll(response.Body); err != nil {
		return nil, true, err
	}
	if response.StatusCode != http.StatusOK {
		return nil, response.StatusCode >= 500, fmt.Errorf("%s: %s", response.Status, content)
	}
	return content, false, nil
}
