// Billing charges orders in the currencies on the command line, until Ctrl-C or SIGTERM.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/url"
	"os"
	"os/signal"
	"syscall"

	"tutorial/bruit"
)

const queue = "topic=orders&channel=billing"

type message struct{ ID, Body, Receipt string }

var (
	currencies = map[string]bool{}
	charged    = map[int]bool{} // stands for a table with a unique key
)

func bill(job message) error {
	order := struct {
		Number   int
		Currency string
	}{Currency: "EUR"}
	if err := json.Unmarshal([]byte(job.Body), &order); err != nil {
		return err
	}
	if !currencies[order.Currency] {
		return fmt.Errorf("unknown currency %s", order.Currency)
	}
	if !charged[order.Number] {
		charged[order.Number] = true
		fmt.Println("orders/billing", job.ID, "charged order", order.Number)
	}
	return nil
}

// workOnce waits for one message, and reports its result. A job that may outlast the lease has to call /extend.
func workOnce(ctx context.Context) error {
	response, err := bruit.Post(ctx, "/pull?"+queue+"&wait=2s&lease=30s", nil)
	if err != nil {
		return err
	}
	var pulled struct{ Messages []message }
	if err := json.Unmarshal(response, &pulled); err != nil || len(pulled.Messages) == 0 {
		return err
	}
	job := pulled.Messages[0]
	result := "/ack?" + queue
	if err := bill(job); err != nil {
		log.Print(err)
		result = "/nack?" + queue + "&backoff=true&error=" + url.QueryEscape(err.Error())
	}
	_, err = bruit.Post(ctx, result+"&receipt="+url.QueryEscape(job.Receipt), nil)
	return err
}

func main() {
	for _, currency := range os.Args[1:] {
		currencies[currency] = true
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	for ctx.Err() == nil {
		if err := workOnce(ctx); err != nil && !errors.Is(err, context.Canceled) {
			log.Fatal(err)
		}
	}
}
