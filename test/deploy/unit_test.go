package deploy

import (
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestUnitSuitsExecConnectorsAndKeepsRestarting(t *testing.T) {
	find := func(file, pattern string) []string {
		text, err := os.ReadFile("../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Fields(string(regexp.MustCompile(pattern).Find(text)))
	}
	setting := func(name string) string {
		return strings.Join(find("deploy/debian/millrace.service", `(?m)^`+name+`=.*`), " ")
	}
	if setting("MemoryDenyWriteExecute") != "" || !strings.Contains(setting("SystemCallFilter"), "@pkey") {
		t.Error("the unit stops programs with a just-in-time compiler")
	}
	example := path.Base(find("docs/integrations/connector-kinds.md", `connect\("/var/lib/[^/]+`)[0])
	if !slices.Contains(strings.Fields(setting("StateDirectory")), example) {
		t.Errorf("the guide's program cannot write to %s", example)
	}
	if setting("StartLimitIntervalSec") != "StartLimitIntervalSec=0" {
		t.Error("systemd stops restarting a node that fails five times in ten seconds")
	}
}
