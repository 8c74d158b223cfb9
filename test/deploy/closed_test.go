package deploy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/test/support/process"
)

// With the access settings of the Helm chart and of the Compose file, a node accepts the generated
// user and refuses anonymous clients.
func TestInstallationsAreClosed(t *testing.T) {
	t.Run("chart", func(t *testing.T) {
		dir, _ := render(t, "replicas=3").install(t)
		var file struct{ Access map[string]string }
		if err := yaml.Unmarshal(read(t, filepath.Join(dir, "millrace.yaml")), &file); err != nil {
			t.Fatal(err)
		}
		var settings []string
		for key, value := range file.Access {
			settings = append(settings, "access."+key+"="+value)
		}
		checkClosed(t, settings, string(read(t, filepath.Join(dir, "password"))))
	})
	t.Run("compose", func(t *testing.T) {
		nodes, password := composeUp(t)
		var settings []string
		for _, variable := range nodes[0] {
			if rest, ok := strings.CutPrefix(variable, "MILLRACE_ACCESS__"); ok {
				key, value, _ := strings.Cut(rest, "=")
				settings = append(settings, "access."+strings.ToLower(key)+"="+value)
			}
		}
		checkClosed(t, settings, password)
	})
}

func checkClosed(t *testing.T, settings []string, password string) {
	t.Helper()
	n := process.New(t, "", settings...)
	n.Start()
	for login, isAccepted := range map[string]bool{"": false, "millrace-client:wrong@": false, "millrace-client:" + password + "@": true} {
		c, err := client.Dial(t.Context(), client.Options{URL: process.URL(login + n.Addr), CleanStart: true})
		if err == nil {
			_ = c.Close()
		}
		if (err == nil) != isAccepted {
			t.Errorf("login %q: %v", login, err)
		}
	}
}

func read(t *testing.T, file string) []byte {
	t.Helper()
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return content
}
