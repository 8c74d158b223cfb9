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
