package insight

import (
	"fmt"
	"testing"
)

// A busy client is found among many clients that send only once, even if it starts late.
func TestTopTalkersFindsBusiest(t *testing.T) {
	x := trafficCounts{}
	for i := range 10 * maxTalkers {
		x.find([]byte(fmt.Sprint("idle", i))).add(1, true)
		if i > 5*maxTalkers && i%10 == 0 {
			x.find([]byte("busy")).add(100, false)
		}
		if len(x) > maxTalkers {
			t.Fatalf("%d names", len(x))
		}
	}
	if all := x.sorted(); all[0].Name != "busy" || all[0].Out < 4*maxTalkers/10 || all[0].BytesOut != 100*all[0].Out {
		t.Errorf("the busiest is %+v", all[0])
	}
}

// A watched client keeps its count among many busier clients.
func TestWatchedClientIsNotEvicted(t *testing.T) {
	r := newMeasurement(1, 0)
	r.watch("quiet")
	x := r.parts[0].clients
	x.find([]byte("quiet")).add(1, true)
	for i := range 4 * maxTalkers {
		x.find([]byte(fmt.Sprint("busy", i/2))).add(1, true)
	}
	if x["quiet"] == nil || x["quiet"].In != 1 {
		t.Errorf("the watched client has %+v", x["quiet"])
	}
}
