package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/need"
)

// Adding the first user turns on authentication. The test uses the user commands from the README.
func TestUsers(t *testing.T) {
	b := broker(t)
	publish := func(more ...string) error {
		_, err := command(t, "", append([]string{"pub", "-b", b.url, "-q", "1", "greetings/world", "hello"}, more...)...)
		return err
	}
	user := func(in string, args ...string) (string, error) {
		return command(t, in, append([]string{"user", args[0], "-a", b.admin}, args[1:]...)...)
	}
	if err := publish(); err != nil {
		t.Fatalf("before there are users: %v", err)
	}
	if _, err := user("sesame\n", "add", "--stdin", "anna"); err != nil {
		t.Fatal(err)
	}
	if err := publish(); err == nil || !strings.Contains(err.Error(), "a username and password are required") {
		t.Errorf("nobody in particular: %v", err)
	}
	if err := publish("-u", "anna", "-P", "sesam"); err == nil || !strings.Contains(err.Error(), "wrong password") {
		t.Errorf("a wrong password: %v", err)
	}
	if err := publish("-u", "anna", "-P", "sesame"); err != nil {
		t.Errorf("anna: %v", err)
	}
	if _, err := user("x", "add", "--stdin", "anna"); err == nil || !strings.Contains(err.Error(), "millrace user passwd anna") {
		t.Errorf("anna again: %v", err)
	}
	drawn, err := user("", "add", "--generate", "-g", "sensors", "s1", "s2")
	words := strings.Fields(drawn)
	if err != nil || len(words) != 4 || words[2] != "s2" {
		t.Fatalf("%v\n%s", err, drawn)
	}
	if err := publish("-u", "s2", "-P", words[3]); err != nil {
		t.Errorf("s2: %v", err)
	}
	if list, err := user("", "list", "-o", "json"); err != nil || !strings.Contains(list, `{"name":"s1","groups":["sensors"],"superuser":false,"source":"api"}`) || strings.Contains(list, "$") {
		t.Errorf("%v\n%s", err, list)
	}
	if _, err := user("", "remove", "s2"); err != nil {
		t.Fatal(err)
	}
	if err := publish("-u", "s2", "-P", words[3]); err == nil {
		t.Error("who was removed may still connect")
	}
}

// A Mosquitto password file works without conversion, and stays compatible after an edit.
func TestMosquittoPasswordFileStaysCompatible(t *testing.T) {
	need.Program(t, "mosquitto_passwd")
	need.Program(t, "mosquitto_pub")
	file := filepath.Join(t.TempDir(), "passwd")
	add := func(more ...string) {
		if out, err := exec.Command("mosquitto_passwd", append(more, file, "anna", "sesame")...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	add("-c", "-b")
	b := broker(t, "access.users="+file)
	publish := func(user, password string) error {
		host, port, _ := strings.Cut(strings.TrimPrefix(b.url, "mqtt://"), ":")
		return exec.Command("mosquitto_pub", "-h", host, "-p", port, "-u", user, "-P", password, "-t", "x", "-m", "y", "-q", "1").Run()
	}
	if err := publish("anna", "sesame"); err != nil {
		t.Errorf("anna: %v", err)
	}
	if err := publish("anna", "sesamo"); err == nil {
		t.Error("a wrong password")
	}
	if _, err := command(t, "oak", "user", "add", "--file", file, "--stdin", "-g", "staff", "ben"); err != nil {
		t.Fatal(err)
	}
	if _, err := command(t, "", "reload", "-a", b.admin); err != nil {
		t.Fatal(err)
	}
	if err := publish("ben", "oak"); err != nil {
		t.Errorf("ben: %v", err)
	}
	add("-b") // reads the file and writes it again
	if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), "\nben:$") {
		t.Errorf("%v\n%s", err, text)
	}
}

func TestWarningAboutMosquittosPasswordFile(t *testing.T) {
	program := need.Program(t, "mosquitto_passwd")
	for args, want := range map[string]bool{
		"passwd --stdin anna": true, "add --generate --scram ben": true, "import -": true,
		"add --generate ben": false, "remove anna": false,
	} {
		file := filepath.Join(t.TempDir(), "passwd")
		err := exec.Command(program, "-c", "-b", file, "anna", "sesame").Run()
		if err != nil {
			t.Fatal(err)
		}
		var output strings.Builder
		c := userCommand()
		c.SetArgs(append(strings.Fields(args), "--file", file))
		c.SetIn(strings.NewReader("username,password\nben,oak\n"))
		c.SetOut(&output)
		c.SetErr(&output)
		err = c.ExecuteContext(t.Context())
		if err != nil || strings.HasPrefix(output.String(), "warning: Mosquitto") != want {
			t.Errorf("%s: %v\n%s", args, err, output.String())
		}
	}
}
