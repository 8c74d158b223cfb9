package cluster

import (
	"bufio"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// runIn runs a command in a directory, and fails the test with its output if it fails.
func runIn(t *testing.T, dir, line string) string {
	t.Helper()
	words := strings.Fields(line)
	c := exec.CommandContext(t.Context(), words[0], words[1:]...)
	c.Dir = dir
	out, err := c.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", line, err, out)
	}
	return string(out)
}

// newClientProject returns a directory with the given files, and with the description of the API.
func (no *nodes) newClientProject(t *testing.T, files map[string]string) (dir string) {
	var description json.RawMessage
	if err := get(within(t), "http://"+no.admin[0]+"/api/v1/openapi.json", &description); err != nil {
		t.Fatal(err)
	}
	dir, files["openapi.json"] = t.TempDir(), string(description)
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

const generatedGoProgram = `package main

import (
	"context"
	"fmt"
	"os"
)

func main() {
	client, _ := NewClientWithResponses(os.Args[1])
	response, err := client.PostRequestsWithResponse(context.Background(), Request{Topic: "commands/7"})
	if err != nil {
		panic(err)
	}
	fmt.Print(response.JSON200.Outcome)
}
`

func TestGeneratedGoClient(t *testing.T) {
	tier.SkipInGate(t, "builds a code generator")
	no := start(t, 1)
	dir := no.newClientProject(t, map[string]string{"go.mod": "module backend\n\ngo 1.27\n", "main.go": generatedGoProgram})
	runIn(t, dir, "go run github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0 -package main -generate types,client -o client.go openapi.json")
	runIn(t, dir, "go get github.com/oapi-codegen/runtime@v1.9.1 .")
	if got := runIn(t, dir, "go run . http://"+no.admin[0]); got != "no_subscriber" {
		t.Errorf("got the outcome %q", got)
	}
}

// The script uses a generated TypeScript client.
func TestCommandsGetNoFalseAnswerThroughANodeKill(t *testing.T) {
	tier.SkipInGate(t, "sends 10,000 commands to 1,000 devices")
	need.NodeModules(t, "../clients/js")
	modules, _ := filepath.Abs("../clients/js/node_modules")
	script, err := os.ReadFile("../clients/js/fleet.ts")
	if err != nil {
		t.Fatal(err)
	}
	no := start(t, 3)
	dir := no.newClientProject(t, map[string]string{"package.json": `{"type": "module"}`, "fleet.ts": string(script)})
	if err := os.Symlink(modules, filepath.Join(dir, "node_modules")); err != nil {
		t.Fatal(err)
	}
	runIn(t, dir, modules+"/.bin/openapi-typescript openapi.json -o millrace.d.ts")
	runIn(t, dir, modules+"/.bin/tsc --noEmit --strict --skipLibCheck --types node --target esnext --module nodenext --allowImportingTsExtensions fleet.ts")

	options, _ := json.Marshal(map[string]any{"admins": no.admin, "brokers": []string{no.addr(0), no.addr(1), no.addr(2)}, "devices": 1000, "commands": 10_000})
	fleet := exec.CommandContext(t.Context(), "node", "fleet.ts", string(options))
	fleet.Dir, fleet.Stderr = dir, os.Stderr
	out, err := fleet.StdoutPipe()
	if err != nil || fleet.Start() != nil {
		t.Fatal("cannot start the fleet: ", err)
	}
	var result struct {
		Outcomes map[string]int
		False    []json.RawMessage
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if lines.Text() == "halfway" {
			no.kill(1)
		} else if err := json.Unmarshal(lines.Bytes(), &result); err != nil {
			t.Errorf("the fleet prints %s", lines.Text())
		}
	}
	t.Log(result.Outcomes)
	// The requests to the dead node are a seventh of all.
	if err := fleet.Wait(); err != nil || len(result.False) > 0 || result.Outcomes["replied"]+result.Outcomes["acknowledged"] < 6000 || result.Outcomes["queued"] < 500 {
		t.Errorf("%v; the false answers begin with %s", err, result.False)
	}
}
