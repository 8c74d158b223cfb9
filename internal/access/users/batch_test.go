package users

import (
	"context"
	"errors"
	"strings"
	"testing"
)

func importUsers(f *File, text string, o ImportOptions) error {
	b, err := ReadBatch(context.Background(), strings.NewReader(text), o)
	if err != nil {
		return err
	}
	// Pass the batch through its CSV form, as the command line does.
	var sent strings.Builder
	_ = b.WriteCSV(&sent)
	if b, err = ReadBatch(context.Background(), strings.NewReader(sent.String()), ImportOptions{Mode: o.Mode}); err != nil {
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
	err := errors.Join(Export(&exported, userFile(line).Users(Query{})),
		importUsers(f, exported.String(), ImportOptions{Mode: ImportCreate}),
		importUsers(f, "\ufeffusername,groups\r\nanna,c\r\n", ImportOptions{Mode: ImportUpdate}))
	if got, want := Compact("", f.Changes()), strings.Replace(line, "a,b", "c", 1); err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
