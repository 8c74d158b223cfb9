package main

import (
	"os"
	"time"

	hdr "github.com/HdrHistogram/hdrhistogram-go"

	"github.com/millrace-mq/millrace/internal/bench"
)

// floorFile is how much of the disk the floor writes again and again, as a log does that uses its
// segments anew.
const floorFile = 64 << 20

// diskFloor appends records of 1 KiB to a file of dir, each on disk before the next, for so long:
// what no durable queue goes below. Where many are in flight a write takes 64 KiB.
func diskFloor(dir string, q queued, span time.Duration) (*bench.Result, error) {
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
	before, began, at, n := bench.UseOf(self), time.Now(), int64(0), 0
	for time.Since(began) < span {
		start := time.Now()
		data[0]++
		if _, err := f.WriteAt(data, at); err != nil {
			return nil, err
		}
		if err := datasync(f); err != nil {
			return nil, err
		}
		// fails above a minute, which the mean would show
		_ = took.RecordValue(int64(time.Since(start)))
		n++
		at = (at + int64(size)) % floorFile
	}
	s := bench.StageResult{Name: name, Unit: "records", Seconds: time.Since(began).Seconds(), Units: uint64(n * size / queuePayload)}
	s.BrokerCPU = (bench.UseOf(self).CPU - before.CPU).Seconds()
	s.BrokerPerM = s.BrokerCPU / float64(s.Units) * 1e6
	s.AckLatency = bench.LatencySummary{Count: took.TotalCount(), P50: took.ValueAtQuantile(50), P99: took.ValueAtQuantile(99), Max: took.Max()}
	return &bench.Result{Stages: []bench.StageResult{s}, Seconds: s.Seconds}, nil
}
