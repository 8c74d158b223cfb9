package chaos

import "testing"

func TestDoubleFaultsNeedFiveNodes(t *testing.T) {
	for nodes, want := range map[int]int{3: len(singleFaults), 5: len(singleFaults) + len(doubleFaults)} {
		if all, err := SelectFaults(nodes); len(all) != want || err != nil {
			t.Errorf("%d nodes: %d faults, error %v; want %d", nodes, len(all), err, want)
		}
		if _, err := SelectFaults(nodes, "kill", "kill two"); (err == nil) != (nodes == 5) {
			t.Errorf("%d nodes: selecting a double fault returned %v", nodes, err)
		}
	}
}
