package gorilla_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"time"

	"gorilla.invalid/gorilla"
)

func newClient() *gorilla.Client {
	client, err := gorilla.New(gorilla.Config{}) // reads GORILLA_ENDPOINTS, GORILLA_TOKEN and so on
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func ExampleClient_Hold() {
	client := newClient()
	defer client.Close()

	options := gorilla.Options{Wait: 10 * time.Second}
	err := client.Hold(context.Background(), "orders/42", options, func(ctx context.Context, lock *gorilla.Lock) error {
		// Pass ctx to everything that the work calls, and the fencing token with every write.
		fmt.Println("shipping", lock.Resource(), lock.FencingToken() > 0)
		return nil
	})
	fmt.Println(err)
	// Output:
	// shipping orders/42 true
	// <nil>
}

func ExampleClient_Acquire() {
	ctx, client := context.Background(), newClient()
	defer client.Close()

	lock, err := client.Acquire(ctx, "report", gorilla.Options{Owner: "anna"})
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)

	_, err = client.Acquire(lock.Context(), "report", gorilla.Options{Wait: gorilla.NoWait})
	if refused := new(gorilla.RefusedError); errors.As(err, &refused) {
		fmt.Println(errors.Is(err, gorilla.ErrLockHeld), refused.Holder)
	}
	// Output: true anna
}

func ExampleClient_HoldAll() {
	client := newClient()
	defer client.Close()

	accounts := []string{"accounts/7", "accounts/9"}
	err := client.HoldAll(context.Background(), accounts, gorilla.Options{}, func(ctx context.Context, lock *gorilla.Lock) error {
		fmt.Println("transferring between", lock.Resources())
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: transferring between [accounts/7 accounts/9]
}

func ExampleClient_HoldAny() {
	client := newClient()
	defer client.Close()

	devices := []string{"gpu/0", "gpu/1"}
	err := client.HoldAny(context.Background(), devices, gorilla.Options{}, func(ctx context.Context, lock *gorilla.Lock) error {
		fmt.Println("training on", lock.Resource())
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: training on gpu/0
}

// The leader is the holder of a lock under elections/, and its fencing token is its term.
func Example_leaderElection() {
	client := newClient()
	defer client.Close()
	ctx, stop := context.WithCancel(context.Background()) // in a service, signal.NotifyContext
	defer stop()

	for ctx.Err() == nil {
		err := client.Hold(ctx, "elections/reports", gorilla.Options{Lease: 10 * time.Second}, func(ctx context.Context, term *gorilla.Lock) error {
			fmt.Println("leading")
			stop() // this example has nothing more to do
			<-ctx.Done()
			return nil
		})
		if err != nil && ctx.Err() == nil {
			log.Println("campaigning again:", err)
			time.Sleep(time.Second)
		}
	}
	// Output: leading
}

// Each machine makes this call when the job is due. One runs it, and another resumes if that fails.
func Example_scheduledJob() {
	client := newClient()
	defer client.Close()

	job := fmt.Sprint("export/", time.Now().UnixNano()) // new, so that the example can be repeated
	options := gorilla.Options{Schedule: "@daily", TimeZone: time.UTC, StartedAt: time.Now()}
	for _, machine := range []string{"first", "second", "third"} {
		err := client.Hold(context.Background(), job, options, func(ctx context.Context, lock *gorilla.Lock) error {
			done := 0
			if lock.CheckpointIsCurrent() {
				if err := json.Unmarshal(lock.Checkpoint(), &done); err != nil {
					return err
				}
			}
			for page := done + 1; page <= 2; page++ {
				fmt.Println(machine, "exports page", page)
				if err := lock.SaveCheckpoint(ctx, page); err != nil {
					return err
				}
				if machine == "first" {
					return errors.New("disk full")
				}
			}
			return nil
		})
		if errors.Is(err, gorilla.ErrAlreadyDone) {
			fmt.Println(machine, "finds it done")
		} else if err != nil {
			fmt.Println(machine, "fails:", err)
		}
	}
	// Output:
	// first exports page 1
	// first fails: disk full
	// second exports page 2
	// third finds it done
}
