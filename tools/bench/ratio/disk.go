package main

import (
	"os"
	"time"

	hdr "github.com/HdrHistogram/hdrhistogram-go"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// floorFile is the size in bytes of the file that diskFloor overwrites repeatedly, like a log that
// recycles its segments.
const floorFile = 64 << 20

// diskFloor measures the baseline for durable queues. For the given duration it writes 1 KiB
// records to a file in dir and syncs after each write. Each write is one record if the workload has
// a single message in flight, and 64 KiB otherwise.
func diskFloor(dir string, q queueVariant, span time.Duration) (*bench.Result, error) {
	f, err := os.CreateTemp(dir, "disk")
	if err != nil {
		return nil, err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	if _, err := f.Write(make([]byte, floorFile)); err != nil {
		return nil, err
	}
	if err := f.Sync(); err != nil {
		return nil, err
	}
	size := 64 << 10
	name := "enqueue"
	if q.single {
		size, name = queuePayload, "both"
	}
	data := make([]byte, size)
	took := hdr.New(1000, int64(time.Minute), 3)
	self := []int{os.Getpid()}
	before, began, at, n := bench.UsageOf(self), time.Now(), int64(0), 0
	for time.Since(began) < span {
		start := time.Now()
		data[0]++
		if _, err := f.WriteAt(data, at); err != nil {
			return nil, err
		}
		if err := datasync(f); err != nil {
			return nil, err
		}
		// RecordValue fails only above a minute, and such a stall would show in the average rate.
		_ = took.RecordValue(int64(time.Since(start)))
		n++
		at = (at + int64(size)) % floorFile
	}
	s := bench.StageResult{Name: name, Unit: "records", Seconds: time.Since(began).Seconds(), Units: uint64(n * size / queuePayload)}
	s.BrokerCPU = (bench.UsageOf(self).CPU - before.CPU).Seconds()
	s.BrokerPerM = s.BrokerCPU / float64(s.Units) * 1e6
	s.AckLatency = bench.LatencySummary{Count: took.TotalCount(), P50: took.ValueAtQuantile(50), P99: took.ValueAtQuantile(99), Max: took.Max()}
	return &bench.Result{Stages: []bench.StageResult{s}, Seconds: s.Seconds}, nil
}
