// Command relay forwards TCP connections, and either delays their data or limits its rate.
//
//	relay DELAY|slow LISTEN=TARGET...
//
// DELAY is a duration such as 25ms, which applies in each direction and does not limit the bandwidth.
// With slow, the input line "LISTEN BYTES" limits the bytes per second that reach one node, or lifts
// the limit if BYTES is 0. The program prints a line when all listeners are open.
package main

import (
	"bytes"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const usage = "usage: relay DELAY|slow LISTEN=TARGET..."

type chunk struct {
	data     []byte
	received time.Time
}

// slowBufferBytes keeps the kernel from buffering seconds of data in front of a slow link.
const slowBufferBytes = 32 << 10

// A link is the slow path to one node. All connections to that node share it.
type link struct {
	sync.Mutex
	address        string
	bytesPerSecond int
}

var slowLink atomic.Pointer[link]

// pass waits until the slow link has carried the data, if the data goes to that link's node.
func pass(data []byte, goesTo func(address string) bool) {
	if slow := slowLink.Load(); slow != nil && slow.bytesPerSecond > 0 && goesTo(slow.address) {
		slow.Lock()
		defer slow.Unlock()
		time.Sleep(time.Duration(len(data)) * time.Second / time.Duration(slow.bytesPerSecond))
	}
}

// forward copies one direction of a connection, and closes the destination after the last byte.
func forward(destination, source net.Conn, delay time.Duration, onRead func(data []byte)) {
	inTransit := make(chan chunk, 1<<14)
	go func() {
		defer close(inTransit)
		buffer := make([]byte, 1<<16)
		if delay == 0 {
			source.(*net.TCPConn).SetReadBuffer(slowBufferBytes)
			buffer = buffer[:slowBufferBytes/2]
		}
		for {
			count, err := source.Read(buffer)
			if err != nil {
				return
			}
			onRead(buffer[:count])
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
		// An etcd follower gets its entries over a connection that it has dialled itself, and names its
		// own address in the first request.
		var greeting atomic.Value
		go forward(server, client, delay, func(data []byte) {
			if greeting.Load() == nil {
				greeting.Store(string(data))
			}
			pass(data, func(address string) bool { return address == listener.Addr().String() })
		})
		go forward(client, server, delay, func(data []byte) {
			request, _ := greeting.Load().(string)
			pass(data, func(address string) bool { return strings.Contains(request, "http://"+address) })
		})
	}
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("relay: ")
	if len(os.Args) < 3 {
		log.Fatal(usage)
	}
	delay, err := time.ParseDuration(os.Args[1])
	if err != nil && os.Args[1] != "slow" {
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
	for {
		next := &link{}
		if _, err := fmt.Scanln(&next.address, &next.bytesPerSecond); err != nil {
			return
		}
		slowLink.Store(next)
	}
}
