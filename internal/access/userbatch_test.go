package access

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func importUsers(f *UserFile, text string, o ImportOptions) error {
	b, err := ReadUserBatch(context.Background(), strings.NewReader(text), o)
	if err != nil {
		return err
	}
	// Pass the batch through its CSV form, as the command line does.
	var sent strings.Builder
	_ = b.WriteCSV(&sent)
	if b, err = ReadUserBatch(context.Background(), strings.NewReader(sent.String()), ImportOptions{Mode: o.Mode}); err != nil {
		return err
	}
	return b.Apply(f)
}

func TestImportErrorsNameTheLine(t *testing.T) {
	for text, want := range map[string]string{
		"":                              "line 1: the input is empty",
		"anna,sesame\n":                 "line 1: column 1 is unknown",
		"username\na\n\n\nold\n":        "line 5: user old already exists",
		"username\na\na\n":              "line 3: user a is already defined on line 2",
		"username,groups\na,b,c\n":      "line 2: wrong number of fields",
		"username,tenant\na,-\nb,\n":    "line 3: the tenant is empty",
		"username,tenant\na,b/c\n":      "line 2: user a: invalid tenant",
		"username,password\na,short\n":  "line 2: the fast hash requires",
		"username,password_hash\na,b\n": "line 2: user a: ",
	} {
		f := userFile("old:" + string(HashSecret(nil)))
		if err := importUsers(f, text, ImportOptions{Mode: ImportCreate, Generate: true, FastHash: true}); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func TestExportAndUpdateKeepOtherFields(t *testing.T) {
	line := "anna:" + string(HashSecret(nil)) + ":superuser,a,b:acme\n"
	var exported strings.Builder
	f := userFile("")
	err := errors.Join(ExportUsers(&exported, userFile(line).Users(UserQuery{})),
		importUsers(f, exported.String(), ImportOptions{Mode: ImportCreate}),
		importUsers(f, "\ufeffusername,groups\r\nanna,c\r\n", ImportOptions{Mode: ImportUpdate}))
	if got, want := CompactUsers("", f.Changes()), strings.Replace(line, "a,b", "c", 1); err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

// Changes to a large file are appended, also after a torn append and a killed editor.
func TestLargeFileIsNotRewritten(t *testing.T) {
	path, hash := filepath.Join(t.TempDir(), "users"), HashSecret(nil)
	var text []byte
	for i := 0; len(text) < LargeUserFile; i++ {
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
	for _, change := range []func(*UserFile) error{
		func(f *UserFile) error { f.Remove("u1"); return nil },
		func(f *UserFile) error { f.Remove("u2"); return nil },
		func(f *UserFile) error { return f.Set(&User{Name: "u2", Hash: hash}) },
		func(f *UserFile) error { return f.Set(&User{Name: "u2", Hash: hash, Tenant: "acme"}) },
	} {
		if names, err := aut.EditLoadedUsers(change); len(names) != 1 || err != nil {
			t.Fatal(names, err)
		}
	}
	if now, _ := os.ReadFile(path); !bytes.HasPrefix(now, text) {
		t.Error("the file was rewritten")
	}
	for range 2 { // with records, and compacted
		users, err := loadUsers(path, nil)
		if err != nil || users["u1"] != nil || users["u2"].Tenant != "acme" || len(users) != aut.CopyUsers().Len() {
			t.Fatalf("%d users, u1 %v, u2 %v, %v", len(users), users["u1"], users["u2"], err)
		}
		if err := EditUsers(path, func(*UserFile) error { return nil }); err != nil {
			t.Fatal(err)
		}
	}
	if names, _ := aut.EditLoadedUsers(nil); names != nil {
		t.Error("an edit by another process was not noticed")
	}
}
