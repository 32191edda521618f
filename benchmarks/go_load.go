// The load of benchmarks/go_client.py: goroutines that each hold a lock of their own, again and again.
//
//	go_load GOROUTINES SECONDS URL...
//
// Like the clients of peers/load.c, the goroutines take the nodes in turn.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"gorilla.invalid/gorilla"
)

const ramp = 250 * time.Millisecond

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	goroutines, length := must(strconv.Atoi(os.Args[1])), must(time.ParseDuration(os.Args[2]+"s"))
	var clients []*gorilla.Client
	for _, url := range os.Args[3:] {
		clients = append(clients, must(gorilla.New(gorilla.Config{Endpoints: []string{url}})))
	}
	options := gorilla.Options{Lease: time.Minute, Wait: gorilla.NoWait}
	work := func(context.Context, *gorilla.Lock) error { return nil }
	start := time.Now().Add(ramp)

	var count, total, failures atomic.Int64
	var all sync.WaitGroup
	for i := range goroutines {
		all.Go(func() {
			client, resource := clients[i%len(clients)], "go-"+strconv.Itoa(i)
			for began := time.Since(start); began < length; began = time.Since(start) {
				if err := client.Hold(context.Background(), resource, options, work); err != nil {
					failures.Add(1)
					continue
				}
				total.Add(1)
				if began >= 0 {
					count.Add(1)
				}
			}
		})
	}
	all.Wait()
	fmt.Printf(`{"count": %d, "total": %d, "errors": %d}`+"\n", count.Load(), total.Load(), failures.Load())
}
