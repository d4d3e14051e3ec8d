package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// Creates a stream with three replicas for each partition. Each write goes straight to the server that leads its
// stream, over one connection to each server.
func connectToJetStream(url string) writeFunc {
	var first *nats.Conn
	eventually(func() (err error) {
		first, err = nats.Connect(url)
		return err
	})
	admin := must(jetstream.New(first))

	subjects, leaders := make([]string, partitionCount), make([]string, partitionCount)
	for partition := range partitionCount {
		subjects[partition] = fmt.Sprint("partition", partition)
		settings := jetstream.StreamConfig{Name: subjects[partition], Replicas: 3, Storage: jetstream.FileStorage}
		eventually(func() error {
			limit, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			defer cancel()
			stream, err := admin.CreateOrUpdateStream(limit, settings)
			if err == nil {
				leaders[partition] = stream.CachedInfo().Cluster.Leader
			}
			return err
		})
	}

	servers := map[string]jetstream.JetStream{}
	for _, address := range first.Servers() {
		connection := must(nats.Connect(address, nats.DontRandomize()))
		servers[connection.ConnectedServerName()] = must(jetstream.New(connection))
	}

	// With an id, JetStream detects a retry, as the store does.
	var count atomic.Int64
	return func(partition int, entry []byte) error {
		limit, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		id := jetstream.WithMsgID(fmt.Sprint(count.Add(1)))
		_, err := servers[leaders[partition]].Publish(limit, subjects[partition], entry, id)
		return err
	}
}
