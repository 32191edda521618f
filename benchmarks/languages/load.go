//go:build go1.25

// The Go program; running.py has its protocol. It is built with on_gorilla.go or on_etcd.go.
//
//	load CALLERS LOCK WAIT PORT...
package main

import (
	"bufio"
	"encoding/json"
	"log"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// A cycle holds one caller's lock while work runs.
type cycle func(work func()) error

type report struct {
	Cycles     [][2]float64 `json:"cycles"`
	Failures   int          `json:"failures"`
	Failure    string       `json:"failure"`
	Overlaps   int64        `json:"overlaps"`
	ProcessorS float64      `json:"processor_s"`
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func processorSeconds() float64 {
	var usage syscall.Rusage
	must(0, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}

func run(callers []cycle, length time.Duration, isExclusive bool) report {
	var holders, overlaps atomic.Int64
	work := func() {
		if isExclusive {
			if holders.Add(1) > 1 {
				overlaps.Add(1)
			}
			runtime.Gosched()
			holders.Add(-1)
		}
	}
	result := report{Cycles: [][2]float64{}}
	var mutex sync.Mutex
	var all sync.WaitGroup
	usedBefore, start := processorSeconds(), time.Now()
	for _, hold := range callers {
		all.Go(func() {
			for began := time.Since(start); began < length; began = time.Since(start) {
				err := hold(work)
				ended := time.Since(start)
				mutex.Lock()
				if err == nil {
					result.Cycles = append(result.Cycles, [2]float64{began.Seconds(), ended.Seconds()})
				} else {
					result.Failures, result.Failure = result.Failures+1, err.Error()
				}
				mutex.Unlock()
			}
		})
	}
	all.Wait()
	result.Overlaps, result.ProcessorS = overlaps.Load(), processorSeconds()-usedBefore
	return result
}

func main() {
	count, lock := must(strconv.Atoi(os.Args[1])), os.Args[2]
	wait := must(time.ParseDuration(os.Args[3] + "s"))
	var clients []func(name string) cycle
	for _, port := range os.Args[4:] {
		clients = append(clients, connect("127.0.0.1:"+port, wait))
	}
	var callers []cycle
	for i := range count {
		callers = append(callers, clients[i%len(clients)](strings.ReplaceAll(lock, "#", strconv.Itoa(i))))
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		seconds, check, _ := strings.Cut(lines.Text(), " ")
		result := run(callers, must(time.ParseDuration(seconds+"s")), check == "exclusive")
		must(0, json.NewEncoder(os.Stdout).Encode(result))
	}
}
