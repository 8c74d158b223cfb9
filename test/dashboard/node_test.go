package dashboard

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/transport/client"
)

// A server is a node whose dashboard is under test.
type server struct {
	t        *testing.T
	settings []string
	node     *millrace.Node
	url      string // URL of the admin listener
}

// start starts a node with KEY=VALUE settings and stops it when the test ends.
func start(t *testing.T, settings ...string) *server {
	t.Helper()
	t.Parallel() // the tests mostly wait and use little CPU
	s := &server{t: t, settings: append([]string{
		"node.data_dir=" + t.TempDir(), "listeners.mqtt.address=127.0.0.1:0", "listeners.ws.type=ws", "listeners.ws.address=127.0.0.1:0", "admin.address=127.0.0.1:0",
	}, settings...)}
	s.start()
	t.Cleanup(s.stop)
	return s
}

func (s *server) start() {
	s.t.Helper()
	var flags []config.Flag
	for _, setting := range s.settings {
		key, value, _ := bytes.Cut([]byte(setting), []byte("="))
		flags = append(flags, config.Flag{Name: setting, Key: string(key), Value: string(value)})
	}
	cfg, err := config.Load(config.Source{Flags: flags})
	if err != nil {
		s.t.Fatal(err)
	}
	if s.node, err = millrace.Start(context.Background(), cfg, slog.New(slog.DiscardHandler)); err != nil {
		s.t.Fatal(err)
	}
	s.url = "http://" + s.node.AdminAddr().String()
}

func (s *server) stop() {
	if s.node == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := s.node.Stop(ctx); err != nil {
		s.t.Error(err)
	}
	s.node = nil
}

// restart stops the node, calls away, and starts the node at the same address.
func (s *server) restart(away func()) {
	s.t.Helper()
	address := s.node.AdminAddr().String()
	s.stop()
	away()
	s.settings = append(s.settings, "admin.address="+address)
	s.start()
}

// callAPI sends an admin API request that must succeed.
func (s *server) callAPI(method, path, body string) map[string]any {
	s.t.Helper()
	r, err := http.NewRequest(method, s.url+"/api/v1/"+path, bytes.NewReader([]byte(body)))
	if err != nil {
		s.t.Fatal(err)
	}
	if slices.Contains(s.settings, "admin.token="+adminToken) {
		r.Header.Set("Authorization", "Bearer "+adminToken)
	}
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil || answer.StatusCode >= 300 {
		s.t.Fatalf("%s %s: %s %s %v", method, path, answer.Status, text, err)
	}
	var v map[string]any
	if len(text) > 0 && json.Unmarshal(text, &v) != nil {
		s.t.Fatalf("%s %s: no JSON: %s", method, path, text)
	}
	return v
}

// createQueue creates a queue that contains the given number of messages.
func (s *server) createQueue(queue string, messages int) {
	s.t.Helper()
	s.callAPI("POST", "queues", fmt.Sprintf(`{"name": %q}`, queue))
	for i := range messages {
		s.callAPI("POST", "queues/"+queue+"/messages", fmt.Sprintf(`{"payload": "message %d"}`, i))
	}
}

// connects connects a client that stays connected until the test ends.
func (s *server) connects(id string, with ...func(*client.Options)) *client.Client {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	o := client.Options{URL: s.node.Addr("mqtt").String(), ClientID: id}
	for _, f := range with {
		f(&o)
	}
	c, err := client.Dial(ctx, o)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close() })
	return c
}
