package node_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

func TestUpgradeAsksBeforeItRefusesClients(t *testing.T) {
	const oldFormat, jwt = "millrace data directory, format 12\nfeature level 0\n", "access.jwt.secret=0123456789abcdef0123456789abcdef "
	const noUser = "-"
	// The user anna is in the password file, and the user bert comes from the admin API.
	for _, c := range []struct{ settings, groups, apiGroups, step string }{
		{settings: "presence.enabled=false"},
		{settings: "presence.enabled=true", step: "Built-in groups"},
		{settings: "presence.enabled=true", groups: "millrace-events"},
		{settings: "presence.enabled=true", apiGroups: "millrace-events"},
		{settings: "presence.enabled=true", groups: noUser, apiGroups: "devices", step: "Built-in groups"},
		{settings: jwt + "access.jwt.groups_claim=none", step: "JWT audience"},
		{settings: jwt + "access.jwt.audience=mqtt", step: "JWT groups"},
		{settings: jwt + "access.jwt.audience=mqtt access.jwt.groups_separator=unknown"},
		{settings: jwt + "access.jwt.audience=mqtt access.jwt.groups_claim=none"},
	} {
		dir := t.TempDir()
		old, hash := nodetest.Start(t, dir, nil), users.HashSecret([]byte("secret"))
		if c.apiGroups != "" {
			bert := &users.User{Name: "bert", Hash: hash, Groups: []string{c.apiGroups}}
			if err := old.EditUsers(t.Context(), func(f *users.File) error { return f.Set(bert) }); err != nil {
				t.Fatal(err)
			}
		}
		if err := old.Stop(t.Context()); err != nil {
			t.Fatal(err)
		}
		files := map[string]string{datadir.FormatFile: oldFormat}
		if c.groups != noUser {
			files[datadir.Users] = fmt.Sprintf("anna:%s:%s\n", hash, c.groups)
		}
		for name, text := range files {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		var flags []config.Flag
		for _, s := range append(strings.Fields(c.settings), "node.data_dir="+dir, "listeners.mqtt.address=127.0.0.1:0", "admin.address=127.0.0.1:0") {
			key, value, _ := strings.Cut(s, "=")
			flags = append(flags, config.Flag{Name: s, Key: key, Value: value})
		}
		cfg, err := config.LoadForNode(config.Source{Flags: flags})
		if err != nil {
			t.Fatal(err)
		}
		checkErr := node.Check(cfg)
		n, startErr := node.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
		if startErr == nil {
			startErr = n.Stop(t.Context())
		}
		for _, err := range []error{checkErr, startErr} {
			if (err != nil) != (c.step != "") || err != nil && strings.Count(err.Error(), c.step) != 1 {
				t.Errorf("%+v: %v", c, err)
			}
		}
		if text, _ := os.ReadFile(filepath.Join(dir, datadir.FormatFile)); c.step != "" && string(text) != oldFormat {
			t.Errorf("%+v: the previous version cannot open the directory again: %s", c, text)
		}
	}
}
