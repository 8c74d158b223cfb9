package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// retainPictures retains up to count large messages through node 0, and returns how many it has
// accepted.
func (no *nodes) retainPictures(count int) (accepted int) {
	c, picture := no.joinClean(0, "camera"), strings.Repeat("x", 256<<10)
	defer c.Leave()
	for ; accepted < count; accepted++ {
		c.Write(wire.Publish{Topic: fmt.Sprint("pictures/", accepted), Payload: picture, QoS: 1, ID: c.ID(), Retain: true}.Bytes(wire.V5))
		if c.Expect(wire.PUBACK).Code >= 0x80 {
			break
		}
	}
	return accepted
}

func TestRetainedMessagesFitTheSmallestNode(t *testing.T) {
	const limitMiB = 96
	no := start(t, 3, "history.enabled=false")
	no.list[2].Set(fmt.Sprintf("node.memory_limit=%dMiB", limitMiB))
	no.restart(2)
	time.Sleep(time.Second) // the node reports its budget twice a second
	if accepted := no.retainPictures(4 * limitMiB); accepted < limitMiB/2 || accepted > 3*limitMiB {
		t.Errorf("%d MiB were accepted", accepted/4)
	}
	no.restart(2)
}

func TestNodeThatCannotHoldTheRetainedMessagesSaysSo(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	for _, source := range []string{"its disk", "its peers"} {
		t.Run(source, func(t *testing.T) {
			no := start(t, 3, "history.enabled=false")
			if source == "its peers" {
				no.kill(2)
			}
			if accepted := no.retainPictures(400); accepted < 400 {
				t.Fatalf("only %d messages were accepted", accepted)
			}
			if source == "its disk" {
				no.kill(2)
			}
			no.list[2].Set("node.memory_limit=64MiB")
			no.list[2].Launch()
			no.awaitNotReady(2, "the retained messages do not fit in this node's memory limit of 64 MiB")
			eventually(t, func(context.Context) error {
				if no.retainPictures(401) < 401 {
					return errors.New("the other nodes accept no new retained message")
				}
				return nil
			})

			no.kill(2)
			no.list[2].Set("node.memory_limit=512MiB")
			no.up(2)
		})
	}
}
