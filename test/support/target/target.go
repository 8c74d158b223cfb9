package target

import (
	"os"
	"sync"
	"testing"
)

// The two network back ends.
const (
	Epoll    = "epoll"
	Portable = "portable"
)

// InTenant can be used in place of a back end. All clients of such a node belong to one tenant.
const InTenant = "tenant"

// Node is a running server.
type Node struct {
	TCP string // host:port of the MQTT listener
	WS  string // host:port of the WebSocket listener; empty if there is none
	// TLS and WSS are the addresses of the TLS listeners, which only shared nodes have. Their
	// certificate is not trusted, so clients must skip verification.
	TLS, WSS string
	// Stop stops the node and waits for it. It is nil for an external server.
	Stop func()
}

func external() *Node {
	if tcp := os.Getenv("MILLRACE_TEST_TCP"); tcp != "" {
		return &Node{TCP: tcp, WS: os.Getenv("MILLRACE_TEST_WS")}
	}
	return nil
}

// Backends returns the network back ends that are available on this system.
func Backends() []string {
	if external() != nil {
		return []string{"external"}
	}
	return backends()
}

var shared struct {
	sync.Mutex
	nodes map[string]*Node
}

// Shared returns the shared node for the given back end. All tests in the process use the same
// node. The first call starts it, and StopAll stops it.
func Shared(tb testing.TB, backend string) *Node {
	tb.Helper()
	if n := external(); n != nil {
		return n
	}
	shared.Lock()
	defer shared.Unlock()
	if n := shared.nodes[backend]; n != nil {
		return n
	}
	n, err := launch(backend, true)
	if err != nil {
		tb.Fatalf("failed to start a node on the %s back end: %v", backend, err)
	}
	if shared.nodes == nil {
		shared.nodes = map[string]*Node{}
	}
	shared.nodes[backend] = n
	return n
}

// StopAll stops the shared nodes. Call it at the end of TestMain.
func StopAll() {
	shared.Lock()
	defer shared.Unlock()
	for _, n := range shared.nodes {
		n.Stop()
	}
	shared.nodes = nil
}

// Start starts a dedicated node for one test and stops it when the test ends. The settings have the
// form "section.key=value" and override those of the shared node.
func Start(tb testing.TB, backend string, settings ...string) *Node {
	tb.Helper()
	if external() != nil {
		tb.Skip("needs a node with its own settings")
	}
	n, err := launch(backend, false, settings...)
	if err != nil {
		tb.Fatalf("failed to start a node on the %s back end with %q: %v", backend, settings, err)
	}
	tb.Cleanup(n.Stop)
	return n
}
