package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAdminCommandsReadTheConfigurationFile(t *testing.T) {
	const token = "0123456789abcdef0123456789abcdef"
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, "received "+r.Header.Get("Authorization"), http.StatusTeapot)
	}))
	defer node.Close()
	dir := t.TempDir()
	file := filepath.Join(dir, "millrace.yaml")
	if err := os.WriteFile(file, fmt.Appendf(nil, "admin: {address: %q, token: %q}", node.Listener.Addr(), token), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"cluster status", "queue list", "backup -f " + filepath.Join(dir, "backup")} {
		if got := runExpectingError(t, command+" -c "+file); !strings.Contains(got, "received Bearer "+token) {
			t.Errorf("%s: %s", command, got)
		}
	}
}

// A node of feature level 0 refuses a query parameter that it does not know.
func TestUserCommandsOmitTheDefaultForOldPasswords(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, "received "+r.URL.RawQuery+".", http.StatusTeapot)
	}))
	defer node.Close()
	if got := runExpectingError(t, "user add --generate anna -a "+node.URL); !strings.Contains(got, "received mode=create.") {
		t.Error(got)
	}
}
