package datadir

import (
	"bytes"
	"crypto/rand"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
)

// isOnDisk reports whether any file below dir contains text.
func isOnDisk(dir, text string) (found bool) {
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		b, _ := os.ReadFile(path) // a directory, or a file that was just deleted, has no text
		found = found || bytes.Contains(b, []byte(text))
		return nil
	})
	return found
}

// callHistory sends a request for the history's messages on all topics below the prefix.
func callHistory(t *testing.T, node *millrace.Node, method, prefix string) string {
	t.Helper()
	r, _ := http.NewRequestWithContext(t.Context(), method, "http://"+node.AdminAddr().String()+"/api/v1/history/messages?filter="+prefix+"%23", nil)
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode >= 300 {
		t.Fatalf("%s %s, %v", response.Status, text, err)
	}
	return string(text)
}

// After forget, or a start with the history disabled, a payload is in no new backup, leaves the
// disk and does not reappear. forget keeps the messages of other topics.
func TestDeletedHistoryIsErased(t *testing.T) {
	for _, how := range []string{"forget", "disable"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			dir, restored, secret := t.TempDir(), filepath.Join(t.TempDir(), "d"), rand.Text()
			node, stop := start(t, config(dir))
			c := connect(t, node, "c", true)
			publish(t, c, "people/anna", secret, 1, false)
			publish(t, c, "door", "opened", 1, false)
			for deadline := time.Now().Add(testTimeout); !strings.Contains(callHistory(t, node, http.MethodGet, ""), "opened") || !isOnDisk(dir, secret); {
				if time.Now().After(deadline) {
					t.Fatal("the messages were not recorded")
				}
			}
			if how == "forget" {
				callHistory(t, node, http.MethodDelete, "people/")
			} else {
				stop()
				cfg := config(dir)
				cfg.History.Enabled = false
				node, stop = start(t, cfg)
			}
			var backup bytes.Buffer
			if err := node.Backup(t.Context(), &backup, false); err != nil {
				t.Fatal(err)
			}
			if _, err := millrace.Restore(&backup, restored, nil); err != nil || isOnDisk(restored, secret) {
				t.Errorf("the payload is in the backup, or %v", err)
			}
			for deadline := time.Now().Add(testTimeout); isOnDisk(dir, secret); time.Sleep(100 * time.Millisecond) {
				if time.Now().After(deadline) {
					t.Fatal("the payload stays on disk")
				}
			}
			stop()
			for _, dir := range []string{dir, restored} {
				if report := check(t, dir); len(report.Problems) > 0 {
					t.Error(report.Problems)
				}
				node, stop := start(t, config(dir))
				if text := callHistory(t, node, http.MethodGet, ""); strings.Contains(text, "people") || strings.Contains(text, "opened") != (how == "forget") {
					t.Errorf("the history has %s", text)
				}
				stop()
			}
		})
	}
}
