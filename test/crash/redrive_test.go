package crash

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/device"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// redriven is the node's response to a redrive request.
type redriven struct{ Moved, Left int }

// redrive redrives the dead letters of a queue.
func redrive(n *process.Node, queue string) (r redriven, err error) {
	found := regexp.MustCompile(`admin +http +(\S+)`).FindAllStringSubmatch(n.Log(), -1)
	if found == nil {
		return r, errors.New("the node does not say where its admin listener is")
	}
	address := found[len(found)-1][1]
	c := http.Client{Timeout: 30 * time.Second}
	defer c.CloseIdleConnections()
	answer, err := c.Post("http://"+address+"/api/v1/queues/"+queue+".dlq/redrive", "application/json", strings.NewReader("{}"))
	if err != nil {
		return r, err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return r, errors.New(answer.Status)
	}
	return r, json.NewDecoder(answer.Body).Decode(&r)
}

// The node is killed during a redrive. No dead letter is lost or redriven twice.
func TestRedriveIsExactlyOnceAcrossKills(t *testing.T) {
	kills := killsOr(8)
	const letters = 1500 // per round; enough for several redrive batches
	rng := tier.NewRand(t)
	n := process.New(t, "", "admin.address=127.0.0.1:0", "queues.declared.orders.partitions=2")
	n.Start()
	writer := device.NewWitness(t, "writer")
	sent, halfway := 0, 0
	for range kills {
		writer.MustConnect(n.Addr, true, false)
		for range letters {
			writer.AwaitWindow(64)
			sent++
			writer.Post("$queue/orders.dlq", strconv.Itoa(sent), 1, false, func() {})
		}
		writer.MustAwaitAcks()
		writer.Drop()
		ended := make(chan bool)
		go func() { // ends with the node
			_, err := redrive(n, "orders")
			ended <- err != nil
		}()
		time.Sleep(time.Duration(rng.IntN(30)) * time.Millisecond)
		n.Kill()
		if <-ended {
			halfway++
		}
		n.Start()
	}
	for r := (redriven{Left: 1}); r.Left > 0; {
		var err error
		if r, err = redrive(n, "orders"); err != nil {
			t.Fatal(err)
		}
	}
	reader := device.NewWitness(t, "reader")
	reader.MustConnect(n.Addr, true, false)
	reader.MustSubscribe("$queue/orders", 1)
	if err := reader.Await(func() bool { return len(reader.Got) >= sent }); err != nil {
		t.Error(err)
	}
	time.Sleep(100 * time.Millisecond) // wait for any unexpected messages
	reader.Lock()
	defer reader.Unlock()
	came, problems := count(reader.Got), 0
	for i := range sent {
		if c := came[fmt.Sprint("$queue/orders ", i+1)]; c != 1 {
			if problems++; problems <= 10 {
				t.Errorf("letter %d came back %d times", i+1, c)
			}
		}
	}
	t.Logf("%d letters, %d problems; %d of %d kills came before the answer", sent, problems, halfway, kills)
}
