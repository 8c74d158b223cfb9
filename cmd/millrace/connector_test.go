package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestConnectorTestPrintsCause(t *testing.T) {
	endpoint := httptest.NewServer(http.NotFoundHandler()) // without TLS, unlike the URL below
	defer endpoint.Close()
	address := endpoint.Listener.Addr().String()
	b := broker(t, "connectors.hook.url=https://"+address+"/events", "connectors.hook.out=a/#")
	_, err := command(t, "", "connector", "test", "hook", "-a", b.admin)
	if err == nil || !strings.Contains(err.Error(), "TLS handshake") && !strings.Contains(err.Error(), "HTTPS client") {
		t.Errorf("got %v, want an error that names the failed TLS handshake", err)
	}
}

// The pause is stored with the connector's queue, so a restart does not end it.
func TestConnectorPauseSaysHowLongItLasts(t *testing.T) {
	b := broker(t, "connectors.hook.url=http://127.0.0.1:1/events", "connectors.hook.out=a/#")
	if out, err := command(t, "", "connector", "pause", "hook", "-a", b.admin); err != nil || !strings.Contains(out, "until you resume it") {
		t.Errorf("the output is %q, with the error %v", out, err)
	}
}
