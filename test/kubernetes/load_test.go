package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// outcome is the result that the clients observed.
type outcome struct {
	Acknowledged, Lost int
	Longest            time.Duration // longest time from first attempt to acknowledgement
}

// underLoad runs do while clients in a node's network publish and consume through the Service, and
// returns their results.
func (m *machine) underLoad(do func()) (o outcome) {
	m.t.Helper()
	c := m.command("node", "1", os.Args[0], "-test.run=^TestLoad$")
	c.Env = append(os.Environ(), "LOAD_URL="+m.url())
	in, err := c.StdinPipe()
	if err != nil {
		m.t.Fatal(err)
	}
	output, err := c.StdoutPipe()
	if err != nil {
		m.t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		m.t.Fatal(err)
	}
	defer func() { _ = c.Wait() }()
	defer in.Close()
	d := json.NewDecoder(output)
	if err := d.Decode(&o); err != nil { // the first report shows that the clients are running
		m.t.Fatal("the clients: ", err)
	}
	do()
	_ = in.Close()
	if err := d.Decode(&o); err != nil {
		m.t.Fatal("the clients: ", err)
	}
	return o
}

// load is the set of clients in one process.
type load struct {
	url     string
	mu      sync.Mutex
	came    map[string]bool
	acked   []string
	longest time.Duration
}

// TestLoad is the child process of underLoad. It publishes until its standard input is closed.
func TestLoad(t *testing.T) {
	l := &load{url: os.Getenv("LOAD_URL"), came: map[string]bool{}}
	if l.url == "" {
		t.Skip("runs as the clients of TestKubernetes")
	}
	say := json.NewEncoder(os.Stdout)
	ctx, stop := context.WithCancel(t.Context())
	var ready, consuming, publishing sync.WaitGroup
	for i, filter := range []string{"$share/workers/$queue/load", "$share/workers/$queue/load", "plain/#"} {
		ready.Add(1)
		consuming.Go(func() { l.consume(ctx, fmt.Sprint("consumer", i), filter, sync.OnceFunc(ready.Done)) })
	}
	ready.Wait()
	publish, end := context.WithCancel(ctx)
	for i := range 8 {
		publishing.Go(func() { l.publish(publish, fmt.Sprint("publisher", i), []string{"$queue/load", "plain/load"}[i%2]) })
	}
	_ = say.Encode(outcome{})
	_, _ = io.Copy(io.Discard, os.Stdin)
	end()
	publishing.Wait()
	for limit := time.Now().Add(time.Minute); l.lost() > 0 && time.Now().Before(limit); {
		time.Sleep(100 * time.Millisecond)
	}
	_ = say.Encode(outcome{len(l.acked), l.lost(), l.longest})
	stop()
	consuming.Wait()
}

// dial retries until it connects.
func (l *load) dial(ctx context.Context, o client.Options) *client.Client {
	o.URL, o.KeepAlive, o.Timeout = l.url, 5*time.Second, 2*time.Second
	for ctx.Err() == nil {
		if c, err := client.Dial(ctx, o); err == nil {
			return c
		}
		time.Sleep(20 * time.Millisecond)
	}
	return nil
}

func (l *load) publish(ctx context.Context, name, topic string) {
	every := time.NewTicker(50 * time.Millisecond)
	var c *client.Client
	for n := 0; ctx.Err() == nil; n++ {
		<-every.C
		text := fmt.Sprint(name, "/", os.Getpid(), "/", n)
		for begin := time.Now(); ; {
			if c == nil {
				c = l.dial(context.Background(), client.Options{ClientID: name, CleanStart: true})
			}
			ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
			err := c.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), QoS: 1, Payload: []byte(text)})
			cancel()
			if err == nil {
				l.mu.Lock()
				l.acked, l.longest = append(l.acked, text), max(l.longest, time.Since(begin))
				l.mu.Unlock()
				break
			}
			_ = c.Close()
			c = nil
		}
	}
	_ = c.Close()
}

// consume receives messages in a persistent session, across reconnects.
func (l *load) consume(ctx context.Context, name, filter string, ready func()) {
	o := client.Options{ClientID: name, Properties: mqtt.Properties{SessionExpiry: 600}}
	o.Properties.Has = o.Properties.Has.With(mqtt.PropSessionExpiry)
	for c := l.dial(ctx, o); c != nil; c = l.dial(ctx, o) {
		err := c.SubscribeTo(ctx, 1, filter)
		if err == nil {
			ready()
		}
		for err == nil {
			var p *mqtt.Publish
			if p, err = c.Receive(ctx); err == nil {
				l.mu.Lock()
				l.came[string(p.Payload)] = true
				l.mu.Unlock()
			}
		}
		_ = c.Close()
	}
}

func (l *load) lost() (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, text := range l.acked {
		if !l.came[text] {
			n++
		}
	}
	return n
}

// command returns a command that runs the script named machine.
func (m *machine) command(args ...string) *exec.Cmd { return exec.Command("./machine", args...) }
