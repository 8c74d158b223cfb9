package admin_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	settings "github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
)

// A configuration check fails unless the settings of a remote PostgreSQL server state whether TLS
// is verified. The check connects to no server.
func TestRemoteDatabaseStatesItsTLS(t *testing.T) {
	for text, key := range map[string]string{
		"connectors: {db: {url: 'postgres://db.invalid/iot', out: [a -> b]}}":                                "connectors.db.url",
		"connectors: {db: {url: 'postgres://db.invalid/iot?sslmode=prefer', out: [a -> b]}}":                 "",
		"connectors: {db: {url: 'postgres://db.invalid/iot', tls: {ca: ca.pem}, out: [a -> b]}}":             "",
		"connectors: {db: {url: 'postgres://localhost/iot', out: [a -> b]}}":                                 "",
		"access: {postgresql: {url: 'postgres://db.invalid/iot', user_query: SELECT 1}}":                     "access.postgresql.url",
		"access: {postgresql: {url: 'postgres://db.invalid/iot?sslmode=verify-full', user_query: SELECT 1}}": "",
	} {
		cfg, err := settings.Parse("a.yaml", []byte(text+"\nlisteners: {mqtt: {type: mqtt, address: '127.0.0.1:0'}}"))
		if err != nil {
			t.Fatal(err)
		}
		cfg.Node.DataDir, cfg.Admin.Address = filepath.Join(t.TempDir(), "data"), ""
		err = node.Check(cfg)
		if isRefused := strings.Contains(fmt.Sprint(err), key+": the URL of a remote"); isRefused != (key != "") {
			t.Errorf("%s: %v", text, err)
		}
		if key == "" {
			continue
		}
		stored := cfg.Completed().Document()
		if cfg.CheckDatabaseTLS(stored, stored) == nil {
			t.Errorf("%s: a standalone node restarts", text)
		}
		cfg.Cluster.Address = "127.0.0.1:0"
		if err := cfg.CheckDatabaseTLS(stored, stored); err != nil {
			t.Errorf("%s: a cluster cannot run on its stored settings: %v", text, err)
		}
	}
}
