// Shop publishes an order for each number on the command line.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"

	"tutorial/bruit"
)

func main() {
	for _, number := range os.Args[1:] {
		order, err := json.Marshal(map[string]any{"number": json.Number(number)})
		if err != nil {
			log.Fatal(err)
		}
		if _, err := bruit.Post(context.Background(), "/publish?topic=orders", order); err != nil {
			log.Fatal(err)
		}
		fmt.Println("published order", number)
	}
}
