package node_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

func TestUnusableConnectorFileFailsStartAndReload(t *testing.T) {
	dir := t.TempDir()
	n := nodetest.Start(t, dir, nil)
	blank := filepath.Join(t.TempDir(), "blank")
	if err := os.WriteFile(blank, []byte(" \n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{blank, blank + ".missing", dir} {
		for setting, change := range map[string]func(*config.Connector){
			"password_file": func(k *config.Connector) { k.Username, k.PasswordFile = "u", file },
			"secret_file":   func(k *config.Connector) { k.SecretFile = file },
			"header_files":  func(k *config.Connector) { k.HeaderFiles = []string{"X-Key: " + file} },
			"tls":           func(k *config.Connector) { k.TLS.CA = file },
		} {
			cfg, k := nodetest.NewConfig(dir), config.DefaultConnector()
			k.URL, k.Out = "https://127.0.0.1:1", []string{"a"}
			change(&k)
			cfg.Connectors = map[string]config.Connector{"hook": k}
			for _, err := range []error{node.CheckChange(nil, cfg.Document(), cfg), n.Reload(cfg)} {
				if err == nil || !strings.Contains(err.Error(), "connectors.hook."+setting) {
					t.Errorf("%s: %s: got %v", setting, file, err)
				}
			}
		}
	}
	if len(n.Internals().Connectors.Status()) > 0 {
		t.Error("a failed reload started a connector")
	}
}

func TestLostRulesFileDoesNotAllowEverything(t *testing.T) {
	dir := t.TempDir()
	n, rules := nodetest.Start(t, dir, nil), filepath.Join(dir, "rules")
	if err := os.WriteFile(rules, []byte("topic a\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := n.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(rules); err != nil {
		t.Fatal(err)
	}
	if err := n.ReloadFiles(); err == nil || nodetest.MayPublish(nodetest.Join(t, n, "c", false), "b") {
		t.Errorf("the reload turned the ACL rules off; error: %v", err)
	}
}
