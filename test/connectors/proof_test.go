package connectors

import (
	"bytes"
	"encoding/json"
	"os/exec"
	"testing"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// This is a small version of make test-long NAME=bridge-proof, which sends ten million messages.
func TestShortBridgeProof(t *testing.T) {
	tier.SkipInGate(t, "waits for servers, retries or restarts")
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	var report, output bytes.Buffer
	c := exec.Command(program, "verify", "--connectors", "--messages", "3000", "--rate", "1000", "-o", "json")
	c.Stdout, c.Stderr = &report, &output
	if err := c.Run(); err != nil {
		t.Fatalf("%v\n%s\n%s", err, &output, &report)
	}
	var result struct {
		Others []struct {
			Name      string
			Delivered int
		}
	}
	if err := json.Unmarshal(report.Bytes(), &result); err != nil || len(result.Others) != 4 {
		t.Fatalf("%v in %s", err, &report)
	}
	for _, kind := range result.Others {
		if kind.Delivered < 100 {
			t.Errorf("%s: %d messages came, which shows nothing", kind.Name, kind.Delivered)
		}
	}
}
