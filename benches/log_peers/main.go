// Runs the peers of `benches/store`, which builds and starts this program.
//
//	log_peers [FLAG…] dragonboat ID DIRECTORY ADDRESS ADDRESS ADDRESS
//	log_peers [FLAG…] jetstream URL
//
// Each listens at -control for `GET /?writers=N&partitions=N&seconds=N`, runs that load, and responds with the writes
// a second. Each writer has one write in flight, and the writes of all writers go to the partitions in turn. A load on
// one partition uses partition 0, and any other load the partitions from 1 on. A failed write ends the program.
package main

import (
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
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
	default:
		log.Fatal("the command is dragonboat or jetstream")
	}

	listener := must(net.Listen("tcp", *control))
	fmt.Println("READY")
	log.Fatal(http.Serve(listener, http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		number := func(name string) float64 { return must(strconv.ParseFloat(request.FormValue(name), 64)) }
		duration := time.Duration(number("seconds") * float64(time.Second))
		fmt.Fprintln(response, measure(write, int(number("writers")), int(number("partitions")), duration))
	})))
}

func measure(write writeFunc, writers, partitions int, duration time.Duration) float64 {
	var count atomic.Int64
	var running sync.WaitGroup
	entry := make([]byte, *entryBytes)
	for index := range entry {
		entry[index] = byte(index)
	}

	start := time.Now()
	for range writers {
		running.Go(func() {
			for time.Since(start) < duration {
				partition := min(partitions-1, 1) + int(count.Add(1))%partitions
				check(write(partition, entry))
			}
		})
	}
	running.Wait()
	return float64(count.Load()) / time.Since(start).Seconds()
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
