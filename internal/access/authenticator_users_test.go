package access

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace/internal/access/users"
)

// Changes to a large file are appended, also after a torn append and a killed editor.
func TestLargeFileIsNotRewritten(t *testing.T) {
	path, hash := filepath.Join(t.TempDir(), "users"), users.HashSecret(nil)
	var text []byte
	for i := 0; len(text) < users.LargeFileSize; i++ {
		text = fmt.Appendf(text, "u%d:%s\n", i, hash)
	}
	text = append(text, "#orn:$6"...)
	if err := errors.Join(os.WriteFile(path, text, 0o600), os.WriteFile(path+".new", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	aut, err := OpenLogins(LoginOptions{Users: path, Order: DefaultOrder()}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	for _, change := range []func(*users.File) error{
		func(f *users.File) error { f.Remove("u1"); return nil },
		func(f *users.File) error { f.Remove("u2"); return nil },
		func(f *users.File) error { return f.Set(&users.User{Name: "u2", Hash: hash}) },
		func(f *users.File) error { return f.Set(&users.User{Name: "u2", Hash: hash, Tenant: "acme"}) },
	} {
		if names, err := aut.EditLoadedUsers(change); len(names) != 1 || err != nil {
			t.Fatal(names, err)
		}
	}
	if now, _ := os.ReadFile(path); !bytes.HasPrefix(now, text) {
		t.Error("the file was rewritten")
	}
	for range 2 { // with records, and compacted
		all, err := loadUsers(path, nil)
		if err != nil || all["u1"] != nil || all["u2"].Tenant != "acme" || len(all) != aut.CopyUsers().Len() {
			t.Fatalf("%d users, u1 %v, u2 %v, %v", len(all), all["u1"], all["u2"], err)
		}
		if err := users.Edit(path, func(*users.File) error { return nil }); err != nil {
			t.Fatal(err)
		}
	}
	if names, _ := aut.EditLoadedUsers(nil); names != nil {
		t.Error("an edit by another process was not noticed")
	}
}
