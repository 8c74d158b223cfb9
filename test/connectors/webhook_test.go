package connectors

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestWebhookSendsCredentialsAndHeaders(t *testing.T) {
	requests := make(chan *http.Request, 10)
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { requests <- r }))
	defer hook.Close()
	s := startSite(t, "url="+hook.URL, "out=#", "username=u", "password_file="+writeFile(t, "secret\n", 0o600),
		"headers=X-Site: north,Content-Type: application/json", "header_files=X-Key: "+writeFile(t, "key\n", 0o600))
	s.publish("a", "{}")
	waitUntil(t, "the request has arrived", func() bool { return len(requests) > 0 })
	r := <-requests
	user, password, _ := r.BasicAuth()
	got := strings.Join([]string{user, password, r.Header.Get("X-Site"), r.Header.Get("X-Key"), r.Header.Get("Content-Type")}, " ")
	if want := "u secret north key application/json"; got != want {
		t.Errorf("the request has %q, want %q", got, want)
	}
}

// While the endpoint fails for every message, the connector is down, its test fails with the
// cause, and nothing is dead-lettered. Afterward, a message that still fails delays no other topic.
func TestWebhookTellsOutageFromBadMessage(t *testing.T) {
	e := &endpoint{received: map[string][]string{}}
	var broken atomic.Bool
	var failures atomic.Int64
	broken.Store(true)
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if r.Method == http.MethodPost && (broken.Load() || !e.record(r.Header.Get("Mqtt-Topic"), string(body))) {
			failures.Add(1)
			http.Error(w, "handler crashed", http.StatusInternalServerError)
		}
	}))
	defer hook.Close()
	s := startSite(t, "url="+hook.URL, "out=#")
	s.publish("bad/device", "poison")
	s.publishNumbers(10, 5)
	waitUntil(t, "every topic has failed several times", func() bool { return failures.Load() > 18 })
	if status, body := s.callAPI("POST", "/try"); status != http.StatusConflict || !strings.Contains(string(body), "500 Internal Server Error: handler crashed") {
		t.Errorf("the connector test gave %d %s", status, body)
	}
	if d := s.state(); d.State != "waiting" || d.SetAside != 0 {
		t.Fatalf("during the outage the connector is %s with %d dead letters", d.State, d.SetAside)
	}
	broken.Store(false)
	s.callAPI("POST", "/try") // ends the backoff
	waitUntil(t, "the poison message is dead-lettered", func() bool {
		s.publishNumbers(1, 1)
		return s.state().SetAside > 0
	})
	s.expectDelivery(e, 1)
}

func TestHungTopicDelaysOnlyItself(t *testing.T) {
	var attempts, hanging, overlaps atomic.Int64
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if !strings.HasSuffix(r.Header.Get("Mqtt-Topic"), "hung") {
			overlaps.Store(max(overlaps.Load(), hanging.Load()))
			return
		}
		attempt := attempts.Add(1)
		time.Sleep(100 * time.Millisecond) // lets the requests that began with it finish
		hanging.Store(attempt)
		select {
		case <-r.Context().Done():
		case <-time.After(700 * time.Millisecond):
		}
		hanging.Store(0)
		<-r.Context().Done()
	}))
	defer hook.Close()
	s := startSite(t, "url="+hook.URL, "out=#", "timeout=1s")
	s.publishNumbers(5, 1)
	s.publish("hung", "x")
	const firstTrial = 3 // the message is parked after two failures
	waitUntil(t, "another topic is served during a retry", func() bool {
		s.publishNumbers(1, 1)
		return overlaps.Load() >= firstTrial
	})
}

// The request for one topic never ends, and that topic has more messages than a sender buffers.
func TestBacklogOfHungTopicDelaysNoOtherTopic(t *testing.T) {
	const hung, others = 1500, 2500
	for _, batch := range []string{"batch=0", "batch=10"} {
		t.Run(batch, func(t *testing.T) {
			var hanging atomic.Int64
			recovered := make(chan struct{})
			hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				if strings.Contains(string(body), "hangs") {
					hanging.Add(1)
					select {
					case <-r.Context().Done():
					case <-recovered:
					}
				}
			}))
			t.Cleanup(hook.Close)
			s := startSite(t, "url="+hook.URL, "out=#", "timeout=10m", batch)
			s.publishNumbers(1, 1)
			waitUntil(t, "the webhook works", func() bool { return s.state().Sent == 1 })
			for range hung {
				s.publish("hung", "hangs")
			}
			waitUntil(t, "a request hangs", func() bool { return hanging.Load() > 0 })
			s.publishNumbers(others, 5)
			waitUntil(t, "the other topics are sent", func() bool { return s.state().Sent == 1+others })
			close(recovered)
			waitUntil(t, "the hung topic is sent", func() bool { return s.state().Sent == 1+others+hung })
		})
	}
}

// The messages of a stuck key are the oldest, so a restarted sender reads them first.
func TestHungFirstRequestsDelayNoOtherTopic(t *testing.T) {
	const others = 200
	var hanging atomic.Int64
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), "hangs") {
			hanging.Add(1)
			<-r.Context().Done()
		}
	}))
	t.Cleanup(hook.Close)
	s := startSite(t, "url="+hook.URL, "out=#", "timeout=10m")
	s.publish("hung/1", "hangs")
	s.publish("hung/2", "hangs")
	waitUntil(t, "a request hangs", func() bool { return hanging.Load() > 0 })
	s.publishNumbers(others, 5)
	waitUntil(t, "the other topics are sent", func() bool { return s.state().Sent == others })
}

func TestHungWebhookIsWaiting(t *testing.T) {
	var requests atomic.Int64
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		requests.Add(1)
		<-r.Context().Done()
	}))
	defer hook.Close()
	s := startSite(t, "url="+hook.URL, "out=#", "timeout=1s")
	s.publishNumbers(20, 1)
	waitUntil(t, "two requests have timed out", func() bool { return requests.Load() > 2 })
	if d := s.state(); d.State != "waiting" {
		t.Errorf("the connector is %s", d.State)
	}
}
