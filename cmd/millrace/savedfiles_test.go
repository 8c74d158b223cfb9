package main

import (
	"fmt"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/millrace-mq/millrace/internal/access/users"
)

// savedForms returns text as Notepad and PowerShell save it.
func savedForms(text string) []string {
	text = "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n")
	var wide []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		wide = append(wide, byte(unit), byte(unit>>8))
	}
	return []string{text, string(wide)}
}

func TestFilesWithByteOrderMark(t *testing.T) {
	write := filesIn(t, t.TempDir())
	passwords := "anna:" + string(users.HashSecret([]byte("sesame"))) + "\n"
	for _, c := range []struct{ name, text, command string }{
		{"millrace.yaml", "node:\n  name: a\n", "config print -c %s"},
		{"rules.yaml", "rules:\n  - allow: all\n", "access test --user anna --publish a --rules %s"},
		{"passwd", passwords, "user export --file %s"},
		{"mosquitto.conf", "listener 1884\n", "config import %s"},
		{"emqx.conf", "listeners.tcp.default.bind = 1884\n", "config import %s"},
		{"acl.conf", "{allow, {user, \"Smith, Anna\"}}.\n", "config import %s"},
	} {
		args := strings.Fields(fmt.Sprintf(c.command, write(c.name, c.text)))
		want, err := command(t, "", args...)
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		for _, form := range savedForms(c.text) {
			write(c.name, form)
			if got, err := command(t, "", args...); err != nil || got != want {
				t.Errorf("%q: got %s, %v; want %s", form, got, err, want)
			}
		}
	}
}

func TestCredentialsWithByteOrderMark(t *testing.T) {
	const token = "a-token-of-sufficient-length"
	for i := range savedForms("") {
		write := filesIn(t, t.TempDir())
		save := func(name, text string) string { return write(name, savedForms(text)[i]) }
		b := broker(t, "access.users="+save("passwd", "anna:"+string(users.HashSecret([]byte("sesame")))+"\n"),
			"access.rules="+save("acl", "user anna\ntopic a\n"), "admin.token=${file:"+save("secret", token+"\n  \n")+"}")
		for _, args := range [][]string{
			{"pub", "-b", b.url, "-u", "anna", "--password-file", save("password", "sesame\n"), "-q", "1", "a", "b"},
			{"queue", "list", "-a", b.admin, "--token-file", write("plain", token)},
			{"queue", "list", "-a", b.admin, "--token-file", save("token", token+"\n")},
		} {
			if _, err := command(t, "", args...); err != nil {
				t.Errorf("%s: %v", args, err)
			}
		}
	}
}

func TestWrongFileGetsShortError(t *testing.T) {
	write := filesIn(t, t.TempDir())
	var keys strings.Builder
	for i := range 2000 {
		fmt.Fprintf(&keys, "device%d: 1\n", i)
	}
	for _, text := range []string{keys.String(), strings.Repeat("x", 200_000) + " 1\n", "username\n" + strings.Repeat("x", 200_000)} {
		for _, line := range []string{
			"config check -c " + write("a.yaml", text),
			"config check --set access.users=" + write("a", text),
			"access test --publish a --rules " + write("a.yaml", text),
			"access test --publish a --rules " + write("a", text),
			"user import --generate --file " + write("passwd", "") + " " + write("a", text),
			"config import " + write("mosquitto.conf", "port 1\n"+text),
			"config import " + write("emqx.conf", strings.ReplaceAll(text, "device", "a.b")),
		} {
			if _, err := command(t, "", strings.Fields(line)...); err == nil || len(err.Error()) > 64<<10 {
				t.Errorf("%s, %.20q: got %d bytes: %.100v", line, text, len(fmt.Sprint(err)), err)
			}
		}
	}
}

func TestCarriageReturnsAloneAreRefused(t *testing.T) {
	write := filesIn(t, t.TempDir())
	for _, line := range []string{
		"config import " + write("mosquitto.conf", "# secured\rallow_anonymous false\r"),
		"config check --set access.rules=" + write("acl", "user anna\rtopic a\r"),
		"config check --set access.users=" + write("passwd", "# users\ranna:x\r"),
		"user import --generate --file " + write("new", "") + " " + write("users.csv", "username\ranna\r"),
	} {
		if _, err := command(t, "", strings.Fields(line)...); err == nil || !strings.Contains(err.Error(), "line endings") {
			t.Errorf("%s: %v", line, err)
		}
	}
}
