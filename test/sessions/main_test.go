package sessions

import (
	"testing"

	"github.com/millrace-mq/millrace/test/support/process"
)

func TestMain(m *testing.M) { process.Main(m) }

// newNode starts a node in a process of its own, which can be killed and started again.
func newNode(t *testing.T) *process.Node {
	t.Helper()
	n := process.New(t, "", "limits.max_queued_messages=1048576")
	n.Start()
	return n
}
