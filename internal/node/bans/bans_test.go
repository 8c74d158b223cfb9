package bans

import (
	"slices"
	"strconv"
	"testing"
)

func TestPurgeOutlivesItsBan(t *testing.T) {
	var list []Record
	for version, step := range []struct {
		edited []Record
		want   Record
	}{
		{[]Record{{Value: "a", Purge: true}}, Record{Value: "a", Purge: true, PurgeNumber: 1}},
		{[]Record{{Value: "a", Purge: true, PurgeNumber: 1}}, Record{Value: "a", Purge: true, PurgeNumber: 1}},
		{nil, Record{Value: "a", Until: 1, PurgeNumber: 1}},
		{[]Record{{Value: "a"}}, Record{Value: "a", PurgeNumber: 1}},
		{[]Record{{Value: "a", Purge: true}}, Record{Value: "a", Purge: true, PurgeNumber: 5}},
	} {
		list = keepPurges(list, step.edited, uint64(version+1))
		if !slices.Equal(list, []Record{step.want}) {
			t.Fatalf("version %d: got %+v, want %+v", version+1, list, step.want)
		}
	}
}

func TestOldestEndedPurgesAreDiscarded(t *testing.T) {
	const total = 10000
	var list []Record
	for i := range total {
		list = append(list, Record{Value: strconv.Itoa(i), PurgeNumber: uint64(i + 1)})
	}
	list = keepPurges(list, nil, total+1)
	if len(list) < 2500 || len(list) > maxEndedBytes/endedRecordBytes || list[0].PurgeNumber != total {
		t.Errorf("kept %d purges, want the newest that fit", len(list))
	}
}
