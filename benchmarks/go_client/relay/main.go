// Command relay forwards TCP connections, and delays the data in each direction by a fixed time.
// The delay does not limit the bandwidth.
//
//	relay DELAY LISTEN=TARGET...
//
// DELAY is a duration such as 25ms. The program prints a line when all listeners are open.
package main

import (
	"bytes"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"time"
)

const usage = "usage: relay DELAY LISTEN=TARGET..."

type chunk struct {
	data     []byte
	received time.Time
}

// forward copies one direction of a connection, and closes the destination after the last byte.
func forward(destination, source net.Conn, delay time.Duration) {
	inTransit := make(chan chunk, 1<<14)
	go func() {
		defer close(inTransit)
		buffer := make([]byte, 1<<16)
		for {
			count, err := source.Read(buffer)
			if err != nil {
				return
			}
			inTransit <- chunk{bytes.Clone(buffer[:count]), time.Now()}
		}
	}()
	for each := range inTransit {
		time.Sleep(delay - time.Since(each.received))
		if _, err := destination.Write(each.data); err != nil {
			source.Close()
		}
	}
	destination.Close()
}

func serve(listener net.Listener, target string, delay time.Duration) {
	for {
		client, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		server, err := net.Dial("tcp", target)
		if err != nil { // the node has not started yet, and its peer will retry
			client.Close()
			continue
		}
		go forward(server, client, delay)
		go forward(client, server, delay)
	}
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("relay: ")
	if len(os.Args) < 3 {
		log.Fatal(usage)
	}
	delay, err := time.ParseDuration(os.Args[1])
	if err != nil {
		log.Fatal(usage)
	}
	for _, route := range os.Args[2:] {
		address, target, _ := strings.Cut(route, "=")
		listener, err := net.Listen("tcp", address)
		if err != nil {
			log.Fatal(err)
		}
		go serve(listener, target, delay)
	}
	fmt.Println(`"ready"`)
	select {}
}
