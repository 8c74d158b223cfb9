package users

import (
	"strings"
	"testing"
)

func TestImportReadsWhatSpreadsheetsSave(t *testing.T) {
	const plain = "username,salt,groups\nanna,,\"a,b\"\nbert,,c\n"
	for _, text := range []string{
		plain,
		"username;salt;groups\r\nanna;;a,b\r\nbert;;c\r\n",
		"username\tsalt\tgroups\nanna\t\ta,b\nbert\t\tc",
		"\n\"Username\";SALT;Groups\nanna;;a,b\nbert;;c\n",
		"username, salt, groups\nanna, , \"a,b\"\nbert , , c\n",
		"username\t salt\t groups\nanna\t\t a,b\nbert\t\t c\n",
		";;\nusername;groups;\nanna;a,b;\n;;\nbert;c;\n;;\n \n",
		"\xff\xfe" + strings.Join(strings.Split(plain, ""), "\x00") + "\x00",
	} {
		f := userFile("")
		if err := importUsers(f, text, ImportOptions{Mode: ImportCreate, Generate: true}); err != nil {
			t.Errorf("%q: %v", text, err)
		} else if anna, bert := f.Find("anna"), f.Find("bert"); anna == nil || bert == nil || len(anna.Groups) != 2 || bert.Groups[0] != "c" {
			t.Errorf("%q: got %v and %v", text, anna, bert)
		}
	}
}

func TestImportTrimsOnlyBelowPaddedHeader(t *testing.T) {
	for text, want := range map[string]string{"username,password\na, b \n": " b ", "username, password\na, b \n": "b"} {
		in, _ := newSheetReader(strings.NewReader(text))
		_, _ = in.readRow()
		if fields, err := in.readRow(); err != nil || fields[1] != want {
			t.Errorf("%q: got %q, %v", text, fields, err)
		}
	}
}

func TestImportErrorsNameTheCause(t *testing.T) {
	for text, want := range map[string]string{
		"username,password\nanna,caf\xe9\n":       "line 2: column 2 is not valid UTF-8",
		"username,\nanna,sesame\n":                "line 2: column 2 has a value, but no name",
		"username;groups\nanna\n":                 "line 2: wrong number of fields",
		"username\n" + strings.Repeat("x", 1<<17): "must not be longer than 1024 bytes",
		"username\n" + strings.Repeat("x", 1<<20): "a row is longer than 256 KiB",
		strings.Repeat(",", 1<<20):                "a row is longer than 256 KiB",
	} {
		err := importUsers(userFile(""), text, ImportOptions{Mode: ImportCreate, Generate: true})
		if err == nil || !strings.Contains(err.Error(), want) || len(err.Error()) > 2000 {
			t.Errorf("%.40q: got %.200v, want %s", text, err, want)
		}
	}
}
