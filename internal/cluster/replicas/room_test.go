package replicas

import "testing"

func TestMajorityRoom(t *testing.T) {
	low, medium, high := Room{Free: 1, Taken: 50, IsShort: true}, Room{Free: 20}, Room{Free: 300}
	for name, c := range map[string]struct {
		rooms []Room
		want  Room
	}{
		"all up":    {[]Room{high, low, medium}, Room{Free: 20, Taken: 31}},
		"one down":  {[]Room{high, low}, low},
		"no quorum": {[]Room{low}, unknownRoom},
	} {
		if got := majorityRoom(c.rooms, 2); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
