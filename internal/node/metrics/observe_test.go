package metrics

import (
	"bytes"
	"flag"
	"log/slog"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
)

//go:generate go test -run ^TestReferenceIsCurrent$ -update
var update = flag.Bool("update", false, "write the generated pages again")

func scrape(t *testing.T, read func(*Sample)) string {
	t.Helper()
	h := Handler("1.2.3", "n1", read, slog.New(slog.DiscardHandler))
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	if w.Code != 200 {
		t.Fatalf("status %d: %s", w.Code, w.Body)
	}
	return w.Body.String()
}

func TestScrape(t *testing.T) {
	text := scrape(t, func(s *Sample) {
		s.Clients = 7
		s.PublishesSent = [3]uint64{10, 11, 12}
		s.Dropped[3] = 5
		s.ListenerConnections = map[string]uint64{"mqtt": 3, "tls": 4}
	})
	for _, want := range []string{
		"millrace_clients_connected 7",
		`millrace_publishes_sent_total{qos="2"} 12`,
		`millrace_messages_dropped_total{reason="too_large"} 5`,
		`millrace_listener_connections{listener="tls"} 4`,
		`millrace_info{go="`,
		"# TYPE millrace_publishes_sent_total counter",
		"# TYPE millrace_clients_connected gauge",
		"go_goroutines ",
		"process_resident_memory_bytes ",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
}

// Metrics use only labels whose values the operator or the broker controls.
func TestLabelsAreBounded(t *testing.T) {
	names := map[string]bool{}
	for _, m := range metrics() {
		if reason := m.check(); reason != "" {
			t.Errorf("%s: %s", m.name, reason)
		}
		if m.values == nil && !slices.Contains([]string{"", "listener", "queue", "queue,group", "group", "node", "standby", "node,direction", "quota,limit", "connector", "source", "tenant", "tenant,direction", "code,severity,subject"}, m.label) {
			t.Errorf("%s: label %s has values without a bound", m.name, m.label)
		}
		if names[m.name] {
			t.Errorf("%s twice", m.name)
		}
		names[m.name] = true
	}
}

func TestReferenceIsCurrent(t *testing.T) {
	const page = "../../../docs/reference/metrics.md"
	var want bytes.Buffer
	if err := WriteReference(&want); err != nil {
		t.Fatal(err)
	}
	if *update {
		if err := os.WriteFile(page, want.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want.Bytes()) {
		t.Errorf("%s is not current: make docs", page)
	}
}

// The file lists the metrics of a release, and is never changed.
func TestMetricNamesOnlyGrow(t *testing.T) {
	text, err := os.ReadFile("testdata/names-0.1.txt")
	if err != nil {
		t.Fatal(err)
	}
	current := map[string]bool{}
	for _, m := range metrics() {
		current[m.name] = true
	}
	for name := range strings.FieldsSeq(string(text)) {
		if !current[name] {
			t.Errorf("the metric %s is gone, which breaks dashboards and alerts", name)
		}
	}
}
