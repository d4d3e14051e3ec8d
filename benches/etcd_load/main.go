// Puts values into etcd through its official client, and prints the latencies as JSON.
//
//	etcd_load [FLAG…] HOST:PORT…
//
// All tasks share one connection to the leader, which must be among the addresses. A failed put ends the program.
// `service_load` and `benches/links` build and run it.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strings"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const timeout = 30 * time.Second

var (
	tasks      = flag.Int("tasks", 1, "the number of concurrent tasks")
	duration   = flag.Duration("duration", time.Second, "how long the tasks put values")
	pause      = flag.Duration("pause", 0, "after each put, a task waits one to two times this long")
	keys       = flag.Int64("keys", 16, "the number of different keys")
	keyBytes   = flag.Int("key-bytes", 16, "the size of a key")
	valueBytes = flag.Int("value-bytes", 256, "the size of a value")
)

func main() {
	flag.Parse()
	client := connectToLeader(flag.Args())
	defer client.Close()

	start := time.Now()
	results := make(chan []int64)
	for task := 0; task < *tasks; task++ {
		go func() { results <- putUntil(client, start.Add(*duration)) }()
	}

	latencies := []int64{}
	for task := 0; task < *tasks; task++ {
		latencies = append(latencies, <-results...)
	}

	report := map[string]any{"elapsed_us": time.Since(start).Microseconds(), "latencies_us": latencies}
	if err := json.NewEncoder(os.Stdout).Encode(report); err != nil {
		log.Fatal(err)
	}
}

// A client of all members would send most puts through a follower, which costs another round trip.
func connectToLeader(addresses []string) *etcd.Client {
	for start := time.Now(); time.Since(start) < timeout; time.Sleep(50 * time.Millisecond) {
		for _, address := range addresses {
			client, err := etcd.New(etcd.Config{Endpoints: []string{address}, Logger: zap.NewNop()})
			if err != nil {
				log.Fatal(err)
			}
			if isLeader(client, address) {
				return client
			}
			client.Close()
		}
	}
	log.Fatalf("none of %v is the leader", addresses)
	return nil
}

func isLeader(client *etcd.Client, address string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	status, err := client.Status(ctx, address)
	return err == nil && status.Leader == status.Header.MemberId
}

// Returns the latency of each put in microseconds.
func putUntil(client *etcd.Client, end time.Time) []int64 {
	ctx, cancel := context.WithDeadline(context.Background(), end.Add(timeout))
	defer cancel()
	value := strings.Repeat("v", *valueBytes)

	var latencies []int64
	for start := time.Now(); start.Before(end); start = time.Now() {
		key := fmt.Sprintf("%0*d", *keyBytes, rand.Int63n(*keys))
		if _, err := client.Put(ctx, key, value); err != nil {
			log.Fatal(err)
		}
		latencies = append(latencies, time.Since(start).Microseconds())
		time.Sleep(time.Duration(float64(*pause) * (1 + rand.Float64())))
	}
	return latencies
}
