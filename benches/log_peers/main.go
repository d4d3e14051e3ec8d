// Runs the peers of `benches/store`, which builds and starts this program.
//
//	log_peers [FLAG…] dragonboat ID DIRECTORY ADDRESS ADDRESS ADDRESS
//	log_peers [FLAG…] jetstream URL
//	log_peers delay FROM TO [FROM TO…]
//
// A peer listens at -control for `GET /?writers=N&partitions=N&seconds=N&rate=N`, runs that load, and responds with the
// writes a second and the 99th percentile in milliseconds. A rate other than 0 limits the writes a second. Each writer
// has one write in flight, and the writes of all writers go to the partitions in turn. A load on one partition uses
// partition 0, and any other load the partitions from 1 on. A failed write ends the program.
package main

import (
	"crypto/rand"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	partitionCount = 101
	timeout        = 30 * time.Second
)

var (
	control    = flag.String("control", "127.0.0.1:0", "the address at which loads are requested")
	entryBytes = flag.Int("bytes", 1000, "the size of an entry")
	isRandom   = flag.Bool("random", false, "each entry has new random bytes, which cannot be compressed")
)

// A writeFunc returns when a quorum has synced the entry.
type writeFunc func(partition int, entry []byte) error

func main() {
	flag.Parse()
	var write writeFunc
	switch flag.Arg(0) {
	case "dragonboat":
		write = startDragonboat(flag.Args()[1:])
	case "jetstream":
		write = connectToJetStream(flag.Arg(1))
	case "delay":
		runDelayingProxy(flag.Args()[1:])
	default:
		log.Fatal("the command is dragonboat, jetstream or delay")
	}

	listener := must(net.Listen("tcp", *control))
	fmt.Println("READY")
	log.Fatal(http.Serve(listener, http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		number := func(name string) float64 { return must(strconv.ParseFloat(request.FormValue(name), 64)) }
		duration := time.Duration(number("seconds") * float64(time.Second))
		perSecond, p99 := measure(write, int(number("writers")), int(number("partitions")), duration, number("rate"))
		fmt.Fprintln(response, perSecond, 1000*p99.Seconds())
	})))
}

func measure(write writeFunc, writers, partitions int, duration time.Duration, rate float64) (float64, time.Duration) {
	var count atomic.Int64
	var running sync.WaitGroup
	entry := make([]byte, *entryBytes)
	for index := range entry {
		entry[index] = byte(index)
	}

	var interval time.Duration
	if rate > 0 {
		interval = time.Duration(float64(writers) / rate * float64(time.Second))
	}

	latencies := make([][]time.Duration, writers)
	start := time.Now()
	for writer := range writers {
		running.Go(func() {
			due := start.Add(interval * time.Duration(writer) / time.Duration(writers))
			for ; time.Since(start) < duration; due = due.Add(interval) {
				time.Sleep(time.Until(due))
				entry := entry
				if *isRandom {
					entry = make([]byte, len(entry))
					must(rand.Read(entry))
				}
				sent := time.Now()
				partition := min(partitions-1, 1) + int(count.Add(1))%partitions
				check(write(partition, entry))
				latencies[writer] = append(latencies[writer], time.Since(sent))
			}
		})
	}
	running.Wait()
	perSecond := float64(count.Load()) / time.Since(start).Seconds()

	all := slices.Concat(latencies...)
	slices.Sort(all)
	return perSecond, all[len(all)*99/100]
}

// Repeats the attempt until it succeeds.
func eventually(attempt func() error) {
	deadline := time.Now().Add(timeout)
	for err := attempt(); err != nil; err = attempt() {
		if time.Now().After(deadline) {
			log.Fatal(err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
