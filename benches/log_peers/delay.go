package main

import (
	"fmt"
	"net"
	"slices"
	"time"
)

const oneWayDelay = time.Millisecond

// Forwards the connections from the first address of each pair to the second one, with a round trip of 2 ms.
func runDelayingProxy(addresses []string) {
	for pair := range slices.Chunk(addresses, 2) {
		listener := must(net.Listen("tcp", pair[0]))
		go func() {
			for {
				client := must(listener.Accept())
				server, err := net.Dial("tcp", pair[1])
				if err != nil {
					check(client.Close())
					continue
				}
				go forward(client, server)
				go forward(server, client)
			}
		}()
	}
	fmt.Println("READY")
	select {}
}

func forward(from, to net.Conn) {
	type chunk struct {
		due   time.Time
		bytes []byte
	}
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		buffer := make([]byte, 1<<20)
		for {
			length, err := from.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{time.Now().Add(oneWayDelay), slices.Clone(buffer[:length])}
		}
	}()

	// After a failed write, the other direction closes `from`.
	for chunk := range chunks {
		time.Sleep(time.Until(chunk.due))
		_, _ = to.Write(chunk.bytes)
	}
	_ = to.Close()
}
