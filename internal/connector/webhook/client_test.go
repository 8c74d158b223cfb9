package webhook

import (
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
)

func newConnectorFor(url string) *connector {
	o := config.DefaultConnector()
	o.URL, o.Timeout = config.URL(url), time.Second
	return &connector{driver.NewInstance(&driver.Services{Log: slog.New(slog.DiscardHandler)}, "c", o)}
}

func TestWebhookFailsOverAndEncodesItsURL(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0") // it never accepts
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	serve := func(status int) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.RequestURI != "/a%20b?query=INSERT%20%22%C3%A4%22,%20x" {
				t.Errorf("request for %s", r.RequestURI)
			}
			w.WriteHeader(status)
		}))
		t.Cleanup(s.Close)
		return s.Listener.Addr().String()
	}
	h, err := newConnectorFor(fmt.Sprintf(`http://u:p@%s,%s, %s/a b?query=INSERT "ä",%%20x`, silent.Addr(), serve(503), serve(204))).newWebhookClient()
	if err != nil {
		t.Fatal(err)
	}
	defer h.disconnect()
	if r, err := h.do(t.Context(), http.MethodPost, http.Header{}, []byte("x"), time.Second); err != nil || r.status != 204 {
		t.Errorf("got %v, %v", r, err)
	}
}
