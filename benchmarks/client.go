// Serf's own Go client, for the comparison.
//
//	client ADDRESS IN_FLIGHT CALLS
//
// Calls members this many times, with IN_FLIGHT calls at the same time, and prints the seconds.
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
	remaining, _ := strconv.ParseInt(os.Args[3], 10, 64)
	agent, err := client.NewRPCClient(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	defer agent.Close()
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
	fmt.Println(time.Since(start).Seconds())
}
