package mqtt

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	shared "github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

func newConnectorFor(url string) *connector {
	o := config.DefaultConnector()
	o.URL, o.Timeout = config.URL(url), time.Second
	return newConnector(driver.NewInstance(&driver.Services{Lineage: catalog.Lineage{Cluster: "self", Origin: "self"}, Log: slog.New(slog.DiscardHandler)}, "c", o))
}

// serveTCP passes each connection to handle, and then discards its input. It returns its address
// and the number of connections.
func serveTCP(t *testing.T, handle func(net.Conn, *bufio.Reader)) (string, *atomic.Int32) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	accepted := new(atomic.Int32)
	go func() { // exits when the listener is closed
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			accepted.Add(1)
			go func() { // exits when the client closes the connection
				defer conn.Close()
				r := bufio.NewReader(conn)
				handle(conn, r)
				_, _ = io.Copy(io.Discard, r)
			}()
		}
	}()
	return l.Addr().String(), accepted
}

func acceptMQTT(conn net.Conn, r *bufio.Reader) {
	_, _, _ = mqtt.ReadPacket(r, 0)
	_, _ = conn.Write(new(mqtt.Connack).Append(nil, mqtt.V5))
}

func TestBridgeFailsOverFromASilentAddress(t *testing.T) {
	silent, attempts := serveTCP(t, func(net.Conn, *bufio.Reader) {})
	broker, _ := serveTCP(t, acceptMQTT)
	c := newConnectorFor("mqtt://" + silent + "," + broker)
	for range 2 {
		conn, err := c.dial(t.Context(), &client.Options{ClientID: "c"})
		if err != nil {
			t.Fatal(err)
		}
		conn.disconnect()
	}
	if n := attempts.Load(); n != 1 {
		t.Errorf("the silent address got %d connections, want 1", n)
	}
	all := shared.New(shared.Options{Services: *c.Services}, nil)
	if text, err := all.TryDraft(t.Context(), c.Name, c.Settings); !strings.Contains(text, silent+": failed") || !strings.Contains(text, broker+": connected") {
		t.Errorf("test result: %q, %v", text, err)
	}
}

func TestBridgeUsesTheProxy(t *testing.T) {
	requests := make(chan string, 10)
	via, _ := serveTCP(t, func(conn net.Conn, r *bufio.Reader) {
		request, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		requests <- request.Method + " " + request.Host + " " + request.Header.Get("Proxy-Authorization")
		if request.Host != "0.0.0.0:1" {
			_, _ = io.WriteString(conn, "HTTP/1.1 403 Forbidden\r\n\r\n")
			return
		}
		_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
		acceptMQTT(conn, r)
	})
	for name, value := range map[string]string{"HTTP_PROXY": "http://u:p@" + via, "HTTPS_PROXY": via, "NO_PROXY": "0.0.0.0:3"} {
		t.Setenv(name, value)
		t.Setenv(strings.ToLower(name), value)
	}
	for _, c := range []struct{ url, result, requests string }{
		{"mqtt://0.0.0.0:1", "connected", "CONNECT 0.0.0.0:1 Basic dTpw"},
		{"mqtts://0.0.0.0:2", "status 403", "CONNECT 0.0.0.0:2 "}, // no retry with MQTT 3.1.1
		{"wss://0.0.0.0:3", "dial tcp", ""},
	} {
		result, got := fmt.Sprint(newConnectorFor(c.url).Try(t.Context())), ""
		for len(requests) > 0 {
			got += <-requests
		}
		if !strings.Contains(result, c.result) || got != c.requests {
			t.Errorf("%s: got %q after the requests %q", c.url, result, got)
		}
	}
}
