package main

import (
	"context"
	"time"

	"gorilla.invalid/gorilla"
)

func connect(address string, wait time.Duration) func(name string) cycle {
	client := must(gorilla.New(gorilla.Config{Endpoints: []string{"http://" + address}}))
	return func(name string) cycle {
		return func(work func()) error {
			return client.Hold(context.Background(), name, gorilla.Options{Wait: wait}, func(context.Context, *gorilla.Lock) error {
				work()
				return nil
			})
		}
	}
}
