package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// held is a task that closes begun and then blocks its event loop until end is closed.
type held struct{ begun, end chan struct{} }

func (h held) RunTask(*netpoll.Turn) {
	close(h.begun)
	<-h.end
}

// Active clients do not time out when their event loop stalls, even if there are more of them than
// one poll returns.
func TestStalledLoopDoesNotTimeOutActiveClients(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	var clients []*peer
	sendPings := func() {
		for _, c := range clients {
			c.write((*mqtt.Pingreq)(nil).Append(nil, mqtt.V5))
		}
	}
	readResponses := func() {
		for _, c := range clients {
			c.read(mqtt.PINGRESP, new(mqtt.Pingresp).Decode) // not DISCONNECT
		}
	}
	for i := range 600 {
		if i%50 == 0 { // on a busy machine, connecting all clients outlasts the keep alive
			sendPings()
			readResponses()
		}
		id := fmt.Sprint(i)
		c := r.dial(t, mqtt.V5, id, func(c *mqtt.Connect) { c.KeepAlive = 2 })
		if r.find(id).loopIndex() == 0 { // only loop 0 is stalled, so use only its clients
			clients = append(clients, c)
		}
	}
	h := held{make(chan struct{}), make(chan struct{})}
	r.loops[0].Post(h)
	<-h.begun
	sendPings()
	// Sleep for 1.5 times the keep alive, plus the timer resolution.
	time.Sleep(3*time.Second + 300*time.Millisecond)
	close(h.end)
	readResponses()
}
