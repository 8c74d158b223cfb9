// Command bridge measures the cost of forwarding messages to a remote Mosquitto broker, comparing a
// Millrace connector with a Mosquitto bridge. It reports the CPU time that the forwarding broker
// uses per message and the latency that forwarding adds.
package main

import (
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

// payload is the size of a message, in bytes.
const payload = 100

// names lists the two brokers to compare.
var names = []string{"millrace", "mosquitto"}

func main() {
	messages := flag.Int("messages", 200_000, "number of messages per run")
	rounds := flag.Int("rounds", 3, "number of runs per measurement; the median is reported")
	binary := flag.String("millrace", "", "absolute path of the Millrace `binary` (default: build the working tree)")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *binary, *messages, *rounds); err != nil {
		log.Fatal("bridge: ", err)
	}
}

func run(ctx context.Context, binary string, messages, rounds int) error {
	builder, err := brokers.NewBuilder()
	if err != nil {
		return err
	}
	defer builder.Close()
	builder.Binary = binary
	figures := map[string][]float64{} // results, keyed by broker name plus column title
	for range rounds {
		for _, name := range names {
			if err := builder.Build(ctx, name); err != nil {
				return err
			}
			for column, measure := range columns {
				b := &bridge{builder: builder, name: name, messages: messages}
				figure, err := b.runMeasurement(ctx, measure)
				if err != nil {
					return fmt.Errorf("%s, %s: %w", name, column, err)
				}
				log.Printf("%s: %s: %.2f", name, column, figure)
				figures[name+column] = append(figures[name+column], figure)
			}
		}
	}
	fmt.Printf("%s on %s, %d CPUs; medians of %d runs with %d messages of %d bytes at QoS 1, forwarded to %s\n\n",
		builder.Version("millrace"), runtime.GOARCH, runtime.NumCPU(), rounds, messages, payload, builder.Version("mosquitto"))
	fmt.Print("| Measurement | Millrace | Mosquitto |\n| --- | ---: | ---: |\n")
	for _, column := range []string{sending, both, delay} {
		var at []float64
		for _, name := range names {
			list := figures[name+column]
			slices.Sort(list)
			at = append(at, list[len(list)/2])
		}
		fmt.Printf("| %s | %.2f | %.2f |\n", column, at[0], at[1])
	}
	return nil
}

// Titles of the measurements in the output table.
const (
	sending = "CPU time to forward a backlog, µs per message"
	both    = "Extra CPU time to forward live traffic, compared with no bridge, µs per message"
	delay   = "Median added latency at 1,000 messages/s, ms"
)

var columns = map[string]func(*bridge, context.Context) (float64, error){
	sending: (*bridge).measureBacklog, both: (*bridge).measureLive, delay: (*bridge).measureLatency,
}

// bridge is a test setup in which a source broker forwards every message to a destination broker.
type bridge struct {
	builder    *brokers.Builder
	name       string
	messages   int
	from, to   *brokers.Process
	subscriber *client.Client // connected to the destination broker
}

func (b *bridge) runMeasurement(ctx context.Context, measure func(*bridge, context.Context) (float64, error)) (figure float64, err error) {
	if b.to, err = b.builder.Start(ctx, "mosquitto"); err != nil {
		return 0, err
	}
	defer b.to.Stop()
	if b.from, err = b.builder.Bridge(b.to.Addr).Start(ctx, b.name); err != nil {
		return 0, err
	}
	defer b.from.Stop()
	if b.subscriber, err = connect(ctx, b.to); err != nil {
		return 0, err
	}
	defer b.subscriber.Close()
	if err := b.subscriber.SubscribeTo(ctx, 0, "#"); err != nil {
		return 0, err
	}
	if err := b.waitConnected(ctx); err != nil {
		return 0, err
	}
	return measure(b, ctx)
}

func connect(ctx context.Context, p *brokers.Process) (*client.Client, error) {
	return client.Dial(ctx, client.Options{URL: "mqtt://" + p.Addr, CleanStart: true})
}

// waitConnected publishes one message and waits until it has crossed the bridge.
func (b *bridge) waitConnected(ctx context.Context) error {
	if err := publish(ctx, b.from, 1); err != nil {
		return err
	}
	return b.waitForMessages(ctx, 1)
}

// waitForMessages waits until the subscriber on the destination broker has received n messages.
func (b *bridge) waitForMessages(ctx context.Context, n int) error {
	for range n {
		if _, err := b.subscriber.Receive(ctx); err != nil {
			return err
		}
	}
	return nil
}

// publish sends n QoS 1 messages to a broker, with up to 1,000 in flight, and waits until all are
// acknowledged.
func publish(ctx context.Context, to *brokers.Process, n int) error {
	c, err := connect(ctx, to)
	if err != nil {
		return err
	}
	defer c.Close()
	p := &mqtt.Publish{Topic: []byte("devices/7/state"), Payload: make([]byte, payload), QoS: 1}
	var under []*client.Token
	for i := range n {
		if i >= 1000 {
			if err := under[i-1000].Wait(ctx); err != nil {
				return err
			}
			under[i-1000] = nil
		}
		t, err := c.Start(ctx, p)
		if err != nil {
			return err
		}
		under = append(under, t)
	}
	for _, t := range under[max(0, n-1000):] {
		if err := t.Wait(ctx); err != nil {
			return err
		}
	}
	return nil
}

// measureBacklog returns the CPU microseconds per message needed to forward a backlog. It builds
// the backlog by suspending the destination broker while it publishes.
func (b *bridge) measureBacklog(ctx context.Context) (float64, error) {
	if err := syscall.Kill(b.to.PID, syscall.SIGSTOP); err != nil {
		return 0, err
	}
	if err := publish(ctx, b.from, b.messages); err != nil {
		return 0, err
	}
	before := brokers.CPUTime(b.from.PID)
	if err := syscall.Kill(b.to.PID, syscall.SIGCONT); err != nil {
		return 0, err
	}
	err := b.waitForMessages(ctx, b.messages)
	return b.microsPerMessage(brokers.CPUTime(b.from.PID) - before), err
}

// microsPerMessage divides d by the number of messages in a run and returns the result in
// microseconds.
func (b *bridge) microsPerMessage(d time.Duration) float64 {
	return float64(d.Microseconds()) / float64(b.messages)
}

// measureLive returns the extra CPU microseconds per message that a broker uses to forward messages
// as they arrive, compared with a broker that has no bridge.
func (b *bridge) measureLive(ctx context.Context) (float64, error) {
	alone, err := b.builder.Start(ctx, b.name)
	if err != nil {
		return 0, err
	}
	defer alone.Stop()
	if err := publish(ctx, alone, 1); err != nil {
		return 0, err
	}
	before := brokers.CPUTime(alone.PID)
	if err := publish(ctx, alone, b.messages); err != nil {
		return 0, err
	}
	plain := brokers.CPUTime(alone.PID) - before
	before = brokers.CPUTime(b.from.PID)
	if err := publish(ctx, b.from, b.messages); err != nil {
		return 0, err
	}
	err = b.waitForMessages(ctx, b.messages)
	return b.microsPerMessage(brokers.CPUTime(b.from.PID) - before - plain), err
}

// measureLatency returns the latency that the bridge adds, in milliseconds: the median latency of a
// subscriber on the destination broker minus that of a subscriber on the source broker.
func (b *bridge) measureLatency(ctx context.Context) (float64, error) {
	near, err := connect(ctx, b.from)
	if err != nil {
		return 0, err
	}
	defer near.Close()
	if err := near.SubscribeTo(ctx, 0, "#"); err != nil {
		return 0, err
	}
	c, err := connect(ctx, b.from)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	const n = 5000
	began := time.Now()
	go func() { // exits after publishing for five seconds
		for i := range n {
			time.Sleep(time.Until(began.Add(time.Duration(i) * time.Millisecond)))
			text := make([]byte, payload)
			binary.LittleEndian.PutUint64(text, uint64(time.Since(began)))
			if _, err := c.Start(ctx, &mqtt.Publish{Topic: []byte("devices/7/state"), Payload: text, QoS: 1}); err != nil {
				return
			}
		}
	}()
	median := func(at *client.Client, into *float64, done chan<- error) {
		var all []time.Duration
		for range n {
			m, err := at.Receive(ctx)
			if err != nil {
				done <- err
				return
			}
			all = append(all, time.Since(began)-time.Duration(binary.LittleEndian.Uint64(m.Payload)))
		}
		slices.Sort(all)
		*into = float64(all[n/2].Microseconds()) / 1000
		done <- nil
	}
	var here, there float64
	done := make(chan error, 2)
	// Both goroutines exit after n messages, or when their client is closed.
	go median(near, &here, done)
	go median(b.subscriber, &there, done) // exits like the first
	for range 2 {
		if err := <-done; err != nil {
			return 0, err
		}
	}
	return there - here, nil
}
