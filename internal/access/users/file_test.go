package users

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// foreign holds password file lines written by other programs, each with its password.
var foreign = []struct{ by, password, line string }{
	{"mosquitto_passwd 2.0.11 -H sha512", "sesame öffne", "anna:$6$RmQ1xSTg7nUKLOyk$/jrgCycenGaoi7zFTFf+ltIOajaemrftsIKXro/d+KSkJc87EXse0P95NohMndWZKXvRMtBvSOp18sK4TCuf8g=="},
	{"mosquitto_passwd 2.0.11 -H sha512-pbkdf2", "sesame öffne", "anna:$7$101$5ueRUl+96aUGBkt3$sxO2Wih3QuJTSYdIGdz7oyEFTXNBAbJKSN6FJ/tWNT/X7w0ThAMiF0u9azDmeNDLNpYeTwiRHdRzEdMWouK44g=="},
	{"libargon2, test.c", "password", "anna:$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc"},
}

func TestVerifiesHashesFromOtherPrograms(t *testing.T) {
	for _, c := range foreign {
		u, err := parseUser(c.line)
		if err != nil {
			t.Errorf("%s: %v", c.by, err)
			continue
		}
		if !u.Hash.Verify([]byte(c.password)) {
			t.Errorf("%s: the right password is refused", c.by)
		}
		if u.Hash.Verify([]byte(c.password+" ")) || u.Hash.Verify(nil) {
			t.Errorf("%s: a wrong password is taken", c.by)
		}
	}
}

func TestVerifiesOwnHashes(t *testing.T) {
	proof := func(password []byte) PasswordHash {
		h, err := HashSCRAM(password)
		if err != nil {
			t.Error(err)
		}
		return h
	}
	for _, hash := range []func([]byte) PasswordHash{HashPassword, HashSecret, proof} {
		h := hash([]byte("sesame"))
		if err := h.Check(); err != nil || !h.Verify([]byte("sesame")) || h.Verify([]byte("sesamo")) || h == hash([]byte("sesame")) {
			t.Errorf("%s: %v", h, err)
		}
	}
}

func TestPasswordFile(t *testing.T) {
	hash := string(HashSecret([]byte("x")))
	users, err := Parse("\n# staff\nanna:"+hash+"\n  \nben:"+hash+":superuser, ops,night\r\nüñí x:"+hash+":\n", "f")
	if err != nil || len(users) != 3 {
		t.Fatalf("%d users, %v", len(users), err)
	}
	if b := users["ben"]; !b.Superuser || strings.Join(b.Groups, " ") != "ops night" || users["anna"].Superuser {
		t.Errorf("%+v", b)
	}
	for line, want := range map[string]string{
		"anna":                     "NAME:HASH",
		":" + hash:                 "empty",
		"anna:sesame":              "not hashed",
		"anna:":                    "not hashed",
		"anna:" + hash[:60]:        "truncated or corrupt",
		"anna:$6$" + hash:          "wrong number of fields",
		"anna:$7$0$YWE=$YWE=":      "iteration count",
		"anna:$7$1e9$YWE=$YWE=":    "iteration count",
		"anna:$argon2i$v=19$m=8$x": "not supported",
		"anna:$argon2id$v=19$m=4000000000,t=1,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc": "out of range",
		"anna:$argon2id$v=16$m=65536,t=1,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc":      "v=19",
		"an\x00na:" + hash:            "control",
		"anna:" + hash + ":a:b:c":     "NAME:HASH",
		"ok:" + hash + "\nok:" + hash: "already defined on line 2",
	} {
		_, err := Parse("\n"+line, "f")
		if err == nil || !strings.Contains(err.Error(), want) || !strings.HasPrefix(err.Error(), "f:") {
			t.Errorf("%q: %v, want %q", line, err, want)
		}
	}
}

func FuzzPasswordFile(f *testing.F) {
	for _, c := range foreign {
		f.Add(c.line)
	}
	f.Add("a:$6$$:g,superuser")
	f.Fuzz(func(t *testing.T, line string) {
		u, err := parseUser(line)
		if u == nil || err != nil {
			return
		}
		again, err := parseUser(u.String())
		if err != nil || again.String() != u.String() {
			t.Errorf("%q became %q: %v", line, u.String(), err)
		}
	})
}

// Editing preserves lines that are not users, and concurrent edits lose no changes.
func TestEditUsers(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(file, []byte("# staff\nanna:"+string(HashSecret([]byte("x")))+"\n\nnonsense\n"), 0o640); err != nil {
		t.Fatal(err)
	}
	var all sync.WaitGroup
	for i := range 20 {
		all.Go(func() {
			if err := Edit(file, func(f *File) error { return f.Set(&User{Name: fmt.Sprint("u", i), Hash: HashSecret([]byte("y"))}) }); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if err := Edit(file, func(f *File) error { f.Remove("anna"); return fmt.Errorf("no") }); err == nil {
		t.Error("the error of a change is lost")
	}
	text, err := os.ReadFile(file)
	if err != nil || !strings.HasPrefix(string(text), "# staff\nanna:$6$") || strings.Count(string(text), "\n") != 24 || !strings.Contains(string(text), "\nnonsense\n") {
		t.Errorf("%v\n%s", err, text)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o640 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	if left, _ := filepath.Glob(file + ".*"); len(left) > 0 {
		t.Errorf("left over: %v", left)
	}
}
