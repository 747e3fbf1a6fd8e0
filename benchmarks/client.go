// Serf's own Go client, for the comparison.
//
//	client ADDRESS IN_FLIGHT
//
// For every number on its input, it calls members this many times, with IN_FLIGHT calls at the same
// time, and prints the seconds.
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/client"
)

func main() {
	inFlight, _ := strconv.Atoi(os.Args[2])
	agent, err := client.NewRPCClient(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	defer agent.Close()
	for {
		var count int64
		if _, err := fmt.Scan(&count); err != nil {
			return
		}
		fmt.Println(turn(agent, inFlight, count).Seconds())
	}
}

func turn(agent *client.RPCClient, inFlight int, remaining int64) time.Duration {
	if _, err := agent.Members(); err != nil { // The first call is not timed.
		log.Fatal(err)
	}
	var workers sync.WaitGroup
	start := time.Now()
	for worker := 0; worker < inFlight; worker++ {
		workers.Add(1)
		go func() {
			defer workers.Done()
			for atomic.AddInt64(&remaining, -1) >= 0 {
				if _, err := agent.Members(); err != nil {
					log.Fatal(err)
				}
			}
		}()
	}
	workers.Wait()
	return time.Since(start)
}
