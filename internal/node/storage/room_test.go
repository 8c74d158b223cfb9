package storage

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
)

func TestRoomTellsOwnGrowthFromForeignFiles(t *testing.T) {
	var m roomMeter
	now := int64(0)
	for _, step := range []struct {
		name         string
		after        time.Duration
		own, foreign int64
		want         replicas.Room
	}{
		{"empty", 0, 0, 0, replicas.Room{Free: 950}},
		{"own growth", time.Second, 400, 0, replicas.Room{Free: 550}},
		{"foreign file", time.Second, 400, 500, replicas.Room{Free: 50, Taken: 500}},
		{"full", time.Minute, 400, 600, replicas.Room{Taken: 550}},
		{"an hour later", time.Hour, 400, 600, replicas.Room{Taken: 550}},
		{"two hours later", time.Hour, 400, 600, replicas.Room{}},
		{"removed", time.Second, 400, 0, replicas.Room{Free: 550}},
		{"own data fills the disk", time.Second, 920, 0, replicas.Room{Free: 30, IsShort: true}},
	} {
		now += step.after.Milliseconds()
		d := diskReading{total: 1000, capacity: 1000 - step.foreign, free: 1000 - step.own - step.foreign, minFree: 50}
		if got := m.measure(d, now); got != step.want {
			t.Errorf("%s: got %+v, want %+v", step.name, got, step.want)
		}
	}
	if got := new(roomMeter).measure(diskReading{total: 1000, capacity: 400, minFree: 50}, 0); got.IsShort {
		t.Error("a disk that another program has filled before the start is short")
	}
}
