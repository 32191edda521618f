package main

import (
	"context"

	"gorilla.invalid/gorilla"
)

func connect(address string) func(name string) cycle {
	client := must(gorilla.New(gorilla.Config{Endpoints: []string{"http://" + address}}))
	return func(name string) cycle {
		return func(work func()) error {
			return client.Hold(context.Background(), name, gorilla.Options{}, func(context.Context, *gorilla.Lock) error {
				work()
				return nil
			})
		}
	}
}
