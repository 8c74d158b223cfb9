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
