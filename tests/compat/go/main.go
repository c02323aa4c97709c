// The scenarios of the Go clients. Arguments: CLIENT BOOTSTRAP SCENARIO..., or CLIENT --list.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kerr"
)

const (
	timeout = 30 * time.Second
	// The wait for a cleaning, a rebalance or a failover.
	patience = 90 * time.Second
)

// The timestamp from which the scenarios count. It is recent, so that retention spares the records.
var epoch = time.Now().Add(-10 * time.Minute).Truncate(time.Second)

var codecs = []string{"none", "gzip", "snappy", "lz4", "zstd"}

// run is one running scenario.
type run struct {
	client, scenario string
	brokers          []string
}

type call = func() (any, error)

var output sync.Mutex

func (r run) report(event map[string]any) {
	event["scenario"] = r.scenario
	line := must(json.Marshal(event))
	output.Lock()
	defer output.Unlock()
	fmt.Println(string(line))
}

// name returns the name of a topic or group of this scenario.
func (r run) name(suffix string) string { return r.client + "-" + r.scenario + "-" + suffix }

// step reports the result of a call that Kafka serves.
func (r run) step(name string, c call) { r.result(name, c, false) }

// refused reports the result of a call that Kafka refuses.
func (r run) refused(name string, c call) { r.result(name, c, true) }

func (r run) result(name string, c call, refused bool) {
	value, err := c()
	text, detail := fmt.Sprint(value), ""
	if err != nil {
		text, detail = "error "+errorName(err), err.Error()
	}
	r.report(map[string]any{"step": name, "value": text, "detail": detail, "refused": refused})
}

// errorName returns the name of the protocol's error code, or else the error's text.
func errorName(err error) string {
	if code, ok := errors.AsType[sarama.KError](err); ok {
		err = kerr.ErrorForCode(int16(code))
	}
	if code, ok := errors.AsType[kafka.Error](err); ok {
		err = kerr.ErrorForCode(int16(code))
	}
	if known, ok := errors.AsType[*kerr.Error](err); ok {
		return known.Message
	}
	return fmt.Sprint(err)
}

// killBroker returns once the runner has killed a broker.
func (r run) killBroker() {
	r.report(map[string]any{"kill": true})
	must(bufio.NewReader(os.Stdin).ReadString('\n'))
}

// check ends the scenario if its preparation has failed.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// eventually repeats a call until its result prints as wanted, and fails with the last result if it never does.
func eventually(wanted any, c call) call {
	return func() (any, error) {
		deadline := time.Now().Add(patience)
		for pause := 100 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
			value, err := c()
			if err == nil && fmt.Sprint(value) == fmt.Sprint(wanted) {
				return value, nil
			}
			if time.Now().After(deadline) {
				return nil, fmt.Errorf("timed out at %v (%v)", value, err)
			}
			time.Sleep(pause)
		}
	}
}

func (r run) play(scenario func(run)) {
	defer func() {
		end := ""
		if cause := recover(); cause != nil {
			end = fmt.Sprint(cause)
		}
		r.report(map[string]any{"end": end})
	}()
	scenario(r)
}

func main() {
	name := os.Args[1]
	open := map[string]func(run) client{"franz-go": newFranz, "sarama": newSarama, "kafka-go": newKafkaGo}[name]
	all := scenarios(open)
	if name == "franz-go" {
		all["security-logins"] = franzLogins
		all["share-consumer"] = franzShare
		all["version"] = franzVersion
	}
	if name == "kafka-go" {
		maps.DeleteFunc(all, func(name string, _ func(run)) bool { return name == "admin" || strings.HasPrefix(name, "transaction") })
		all["emptied-batches"] = emptiedBatches
	}
	if os.Args[2] == "--list" {
		fmt.Println(strings.Join(slices.Sorted(maps.Keys(all)), "\n"))
		return
	}
	var running sync.WaitGroup
	for _, scenario := range os.Args[3:] {
		running.Go(func() { run{name, scenario, strings.Split(os.Args[2], ",")}.play(all[scenario]) })
	}
	running.Wait()
}
