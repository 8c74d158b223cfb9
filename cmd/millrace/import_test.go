package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// config import produces a configuration that passes config check.
func TestConfigImport(t *testing.T) {
	dir := t.TempDir()
	file := filesIn(t, dir)
	conf := file("mosquitto.conf", "listener 18831 127.0.0.1\nacl_file "+file("acl", "topic read a\n")+"\nallow_anonymous true\nautosave_interval 60\n")
	out, err := command(t, "", "config", "import", conf)
	if err != nil || !strings.Contains(out, "mosquitto.conf:4: autosave_interval: ignored: ") {
		t.Fatalf("%v\n%s", err, out)
	}
	if !strings.Contains(out, "message payloads are recorded on disk") {
		t.Errorf("no note about the history:\n%s", out)
	}
	yaml := file("millrace.yaml", out)
	if _, err = command(t, "", "config", "check", "-c", yaml, "--data", filepath.Join(dir, "data")); err != nil {
		t.Fatal(err)
	}
	if out, err = command(t, "", "access", "test", "-c", yaml, "--receive", "a"); err != nil || !strings.Contains(out, "acl:1 allows it") {
		t.Errorf("%v\n%s", err, out)
	}
	if _, err = command(t, "", "config", "import", filepath.Join(dir, "none")); err == nil {
		t.Error("a file that does not exist")
	}
}

// A refused import writes no configuration, and its error names the file and line.
func TestRefusedImportWritesNothing(t *testing.T) {
	file := filesIn(t, t.TempDir())
	for conf, want := range map[string]string{
		file("a.conf", "listener 1883\nallow_anonymous true\nacl_fiel /acl\n"):              "a.conf:3: acl_fiel: unknown",
		file("b.conf", "listener 1883\nacl_file "+file("acl", "topic eat a b\nnonsense\n")): "acl:2",
		file("emqx.conf", "mqtt.max_inflight = 8\nauthorisation.no_match = deny\n"):         "emqx.conf:2: authorisation.no_match: unknown",
		file("acl.conf", "{allow, all}.\n{deny, {ipaddrs, []}}.\n"):                         "acl.conf:2: ",
	} {
		out, err := command(t, "", "config", "import", conf)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(out, "listeners:") || strings.Contains(out, "rules:") {
			t.Errorf("%s: got %v, want %q; output:\n%s", conf, err, want, out)
		}
	}
}

// Imported EMQX rules are valid and make the same authorization decisions as the originals.
func TestImportedEMQXRulesDecideTheSame(t *testing.T) {
	file := filesIn(t, t.TempDir())
	acl := file("acl.conf", `{allow, {username, {re, "^dash"}}, subscribe, ["$SYS/#"]}.
{deny, all, subscribe, ["$SYS/#", {eq, "#"}]}.
{allow, {client, "s1"}, {publish, [{retain, false}]}, ["up/${clientid}/#"]}.
`)
	out, err := command(t, "", "config", "import", acl)
	if err != nil || !strings.Contains(out, "no_match") {
		t.Fatalf("%v\n%s", err, out)
	}
	rules := file("rules.yaml", out)
	for args, want := range map[string]string{
		"--user dashboard --subscribe $SYS/#": "allows it",
		"--user anna --subscribe $SYS/#":      "denies it",
		"--user anna --subscribe #":           "denies it",
		"--client s1 --publish up/s1/a":       "allows it",
		"--client s1 --publish up/s2/a":       "no rule",
	} {
		out, err := command(t, "", append([]string{"access", "test", "--rules", rules}, strings.Fields(args)...)...)
		if output := fmt.Sprint(out, err); !strings.Contains(output, want) {
			t.Errorf("%s: %s", args, output)
		}
	}
	// The imported configuration is valid once it points to these rules.
	conf := file("emqx.conf", "node {\n  name = a\n}\nauthorization.sources = [{type = file, path = \""+acl+"\"}]\n")
	if out, err = command(t, "", "config", "import", conf); err != nil || !strings.Contains(out, "emqx.conf:4: authorization.sources.1.path: the node will not start until") {
		t.Fatalf("%v\n%s", err, out)
	}
	yaml := file("millrace.yaml", strings.Replace(out, "rules: rules.yaml", "rules: "+rules, 1))
	if _, err = command(t, "", "config", "check", "-c", yaml, "--data", filepath.Join(t.TempDir(), "data")); err != nil {
		t.Error(err)
	}
}
