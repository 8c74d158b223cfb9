package queueing

import "testing"

// After a power loss on a machine without a battery clock, two processes of a node can start at the
// same node time. A partition would take a repeated number for a duplicate, and drop the message.
func TestRestartedNodeRepeatsNoOrigin(t *testing.T) {
	var before, after resendOrigins
	before.init(1)
	after.init(1)
	if a, b := before.next(&publishBatch{}), after.next(&publishBatch{}); a == b {
		t.Errorf("both processes use %+v", a)
	}
}
