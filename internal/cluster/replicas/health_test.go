package replicas

import "testing"

func TestSlowElectionIsNoQuorumLoss(t *testing.T) {
	l := &ClusterLog{}
	for _, c := range []struct{ unavailable, short, want int }{
		{unavailableChecks, 0, 0}, {unavailableChecks, 1, 0}, {unavailableChecks, unavailableChecks, 1}, {leaderlessChecks, 0, 1},
	} {
		if got := namesWithoutQuorum(logStreaks{l: c.unavailable}, logStreaks{l: c.short}); len(got) != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
