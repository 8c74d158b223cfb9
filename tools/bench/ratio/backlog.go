package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

// backlog returns a workload that fills a queue without consumers, kills the broker, and measures
// the restart.
func backlog() workload {
	w := workload{name: "backlog", only: []string{"millrace", "jetstream", "quorum"}, figures: []figure{
		{name: "backlog memory", unit: "B each", of: func(r *bench.Result) float64 {
			s := stage(r, "recovery")
			return float64(s.RSSAfter-s.RSSBefore) / float64(max(1, s.Units))
		}},
		{name: "recovery", unit: "GB/s", target: 1, of: func(r *bench.Result) float64 { return stage(r, "recovery").Rate() * queuePayload / 1e9 }},
		{name: "first client", unit: "ms", target: 1000, of: func(r *bench.Result) float64 { return stage(r, "recovery").Seconds * 1e3 }},
	}}
	w.scenario.About = "restart after kill -9 with a backlog"
	w.measure = func(ctx context.Context, h *brokers.Builder, broker string, o options) (*bench.Result, error) {
		b, err := h.Start(ctx, broker)
		if err != nil {
			return nil, err
		}
		defer func() { b.Stop() }()
		empty := bench.UsageOf(b.PIDs()).RSS
		s := queueVariant{}.scenario(o, broker)
		s.Subscribers, s.Members = 0, 0
		s.Messages = min(o.backlog/queuePublishers, 4*s.Messages)
		if broker == "millrace" {
			s.Messages = max(1, o.backlog/queuePublishers)
		}
		r, err := drive(ctx, h, broker, b.Addr, b.PIDs(), s)
		if err != nil || len(r.Problems) > 0 {
			return r, err
		}
		began := time.Now()
		again, err := h.Restart(ctx, b)
		if err != nil {
			return nil, err
		}
		b = again
		if broker == "millrace" {
			if err := connectOnce(b.Addr); err != nil {
				return nil, err
			}
		}
		r.Stages = append(r.Stages, bench.StageResult{
			Name: "recovery", Unit: "messages", Seconds: time.Since(began).Seconds(), Units: stage(r, "enqueue").Units,
			RSSBefore: empty, RSSAfter: bench.UsageOf(b.PIDs()).RSS,
		})
		return r, nil
	}
	return w
}

// connectOnce sends an MQTT CONNECT to addr and waits for the CONNACK.
func connectOnce(addr string) error {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	hello := mqtt.Connect{CleanStart: true, ClientID: []byte("first")}
	if _, err := c.Write(hello.Append(nil, mqtt.V5)); err != nil {
		return err
	}
	h, _, err := mqtt.ReadPacket(bufio.NewReader(c), 1<<16)
	if err == nil && h.Type != mqtt.CONNACK {
		err = fmt.Errorf("expected CONNACK in response to CONNECT, got %s", h.Type)
	}
	return err
}
