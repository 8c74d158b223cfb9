package pgurl

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestEnvironmentHasNoEffect(t *testing.T) {
	urls := []string{"postgres://db", "postgres://anna:@db/iot", "postgresql://a,b:5433/iot?options=-c%20a=b+c", "postgres:///iot?host=/run"}
	describe := func() (all []string) {
		for _, text := range urls {
			c, err := Parse(text)
			if err != nil {
				t.Fatalf("%s: %v", text, err)
			}
			all = append(all, fmt.Sprint(c.Host, c.Port, c.User, c.Password, c.Database, c.RuntimeParams, c.ConnectTimeout, len(c.Fallbacks), c.RequireAuth))
		}
		return all
	}
	want, home := describe(), t.TempDir()
	if err := os.WriteFile(filepath.Join(home, ".pgpass"), []byte("*:*:*:*:from-file\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("HOME", home)
	for _, name := range strings.Fields("HOST PORT DATABASE USER PASSWORD APPNAME CONNECT_TIMEOUT SSLMODE SSLKEY SSLCERT SSLROOTCERT TZ OPTIONS REQUIREAUTH") {
		t.Setenv("PG"+name, "77")
	}
	if got := describe(); !slices.Equal(got, want) || !strings.Contains(got[2], "-c a=b+c") {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOnlyListedFilesAreRead(t *testing.T) {
	for _, text := range []string{"postgres://db?passfile=/a", "postgres://db?service=a", "postgres://db?servicefile=/a", "host=db sslkey=/a"} {
		if _, err := Parse(text); err == nil || strings.Contains(err.Error(), "/a") {
			t.Errorf("%s: got %v", text, err)
		}
	}
	if got := ListFiles("postgres://db?sslkey=%2Fkey&sslrootcert=system&sslcert=/cert"); !slices.Equal(got, []string{"/cert", "/key"}) {
		t.Errorf("got %q", got)
	}
}

func TestOmitsSSLMode(t *testing.T) {
	for text, want := range map[string]bool{
		"postgres://db/iot": true, "postgresql://u:p@10.0.0.7:5433/iot": true, "postgres://localhost,db/iot": true,
		"postgres://localhost/iot?host=db": true, "postgres:///iot?host=/run,db": true, "postgres://db?sslmode=": true,
		"postgres://db?sslrootcert=/ca.pem": true, "postgres://localhost.example.com": true, "postgres://[2001:db8::1]": true,
		"postgres://db?sslmode=verify-full": false, "postgres://db?sslmode=prefer": false, "postgres://db?sslrootcert=system": false,
		"postgres://localhost/iot": false, "postgres://127.0.0.1:1,127.0.0.2:2/iot": false, "postgres://[::1]:5432": false,
		"postgres:///iot?host=::1": false, "postgres:///iot?host=/run": false, "${env:DB_URL}": false, "": false,
	} {
		if got := OmitsSSLMode(text); got != want {
			t.Errorf("%s: %v, want %v", text, got, want)
		}
	}
}
