package telemetry

import (
	"context"
	"slices"
	"strings"
	"time"

	common "go.opentelemetry.io/proto/otlp/common/v1"
	resource "go.opentelemetry.io/proto/otlp/resource/v1"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	wire "google.golang.org/protobuf/encoding/protowire"
)

// run sends spans now and then, and what is left in the end.
func (t *Tracer) run() {
	defer close(t.done)
	tick := time.NewTicker(sendEvery)
	defer tick.Stop()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() { // ends with the node: what is on its way then has its time, too
		<-t.stop
		time.AfterFunc(farewell, cancel)
	}()
	failed, over := false, false
	var encoded []byte
	for !over {
		all := true
		select {
		case <-tick.C:
		case <-t.full:
			all = false
		case <-t.stop:
			over = true
		}
		for b, ok := t.next(all); ok && ctx.Err() == nil; b, ok = t.next(false) {
			encoded = encoded[:0]
			for i := range b.spans {
				encoded = b.spans[i].append(encoded)
			}
			t.reuse(b)
			failed = t.send(ctx, encoded, failed)
		}
	}
	_ = t.out.Stop(ctx) // it has nothing any more
}

// next takes the batch that is to be sent next, if there is one. With all the last one need not be
// full.
func (t *Tracer) next(all bool) (b spanBatch, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if all && len(t.batch.spans) > 0 {
		t.finish()
	}
	if len(t.ready) == 0 {
		return b, false
	}
	b = t.ready[0]
	t.ready = slices.Delete(t.ready, 0, 1)
	return b, true
}

// reuse keeps the room of a batch that is encoded.
func (t *Tracer) reuse(b spanBatch) {
	clear(b.spans)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.spare = append(t.spare, spanBatch{b.spans[:0], b.topics[:0]})
}

// send sends spans. It says once that a collector takes nothing, and when it does again.
func (t *Tracer) send(ctx context.Context, spans []byte, failed bool) bool {
	of := &otlp.ScopeSpans{Scope: &common.InstrumentationScope{Name: "millrace"}}
	of.ProtoReflect().SetUnknown(spans) // goes out as it is
	err := t.out.UploadTraces(ctx, []*otlp.ResourceSpans{{
		Resource:   &resource.Resource{Attributes: []*common.KeyValue{named("service.name", "millrace"), named("service.instance.id", t.o.Node), named("service.version", t.o.Version)}},
		ScopeSpans: []*otlp.ScopeSpans{of},
	}})
	switch {
	case err != nil && !failed:
		t.o.Log.Warn("spans are lost: the collector does not take them", "error", err)
	case err == nil && failed:
		t.o.Log.Info("the collector takes spans again")
	}
	return err != nil
}

// Numbers of fields in OTLP's messages: ScopeSpans, Span, Status, KeyValue and AnyValue.
const (
	scopeSpans = 2

	spanTrace, spanID, spanParent, spanName, spanKind, spanFrom, spanTill = 1, 2, 4, 5, 6, 7, 8
	spanAttributes, spanStatus, spanFlags                                 = 9, 15, 16

	statusMessage, statusCode = 2, 3
	pairKey, pairValue        = 1, 2
	valueText, valueNumber    = 1, 3
)

// append encodes the span as one of a batch.
func (s *endedSpan) append(b []byte) []byte {
	return field(b, scopeSpans, func(b []byte) []byte {
		b = wire.AppendBytes(wire.AppendTag(b, spanTrace, wire.BytesType), s.trace[:])
		b = wire.AppendBytes(wire.AppendTag(b, spanID, wire.BytesType), s.span[:])
		kind := otlp.Span_SPAN_KIND_CLIENT
		if s.name == "publish" {
			kind = otlp.Span_SPAN_KIND_SERVER
		}
		if s.parent != [8]byte{} {
			b = wire.AppendBytes(wire.AppendTag(b, spanParent, wire.BytesType), s.parent[:])
		}
		b = text(b, spanName, s.name)
		b = wire.AppendVarint(wire.AppendTag(b, spanKind, wire.VarintType), uint64(kind))
		b = wire.AppendFixed64(wire.AppendTag(b, spanFrom, wire.Fixed64Type), uint64(s.from.UnixNano()))
		b = wire.AppendFixed64(wire.AppendTag(b, spanTill, wire.Fixed64Type), uint64(s.till.UnixNano()))
		b = attribute(b, "messaging.system", "mqtt")
		b = attribute(b, "messaging.destination.name", s.about.Topic)
		b = attribute(b, "messaging.client.id", s.about.Client)
		b = number(b, "messaging.message.body.size", s.about.Size)
		b = number(b, "messaging.mqtt.qos", int(s.about.QoS))
		if s.why != "" {
			b = field(b, spanStatus, func(b []byte) []byte {
				return wire.AppendVarint(wire.AppendTag(text(b, statusMessage, s.why), statusCode, wire.VarintType), uint64(otlp.Status_STATUS_CODE_ERROR))
			})
		}
		return wire.AppendFixed32(wire.AppendTag(b, spanFlags, wire.Fixed32Type), 1) // sampled
	})
}

// attribute appends one with a text.
func attribute[T string | []byte](b []byte, key string, value T) []byte {
	value = cut(value)
	return append(long(pair(b, key, 3+len(value)), valueText, len(value)), value...)
}

// number appends an attribute that is one.
func number(b []byte, key string, value int) []byte {
	v := uint64(value)
	return wire.AppendVarint(append(pair(b, key, 1+wire.SizeVarint(v)), valueNumber<<3), v)
}

// pair appends an attribute up to its value, which has size bytes.
func pair(b []byte, key string, size int) []byte {
	b = long(b, spanAttributes, 2+len(key)+3+size)
	b = append(append(b, pairKey<<3|byte(wire.BytesType), byte(len(key))), key...)
	return long(b, pairValue, size)
}

// long appends the tag and the length of something that has up to 16,383 bytes: the length always
// takes two.
func long(b []byte, number byte, size int) []byte {
	return append(b, number<<3|byte(wire.BytesType), byte(size)|0x80, byte(size>>7))
}

// cut shortens a long text, but not within a letter.
func cut[T string | []byte](value T) T {
	if len(value) > longestText {
		value = T(strings.ToValidUTF8(string(value[:longestText]), ""))
	}
	return value
}

func text(b []byte, number wire.Number, value string) []byte {
	return wire.AppendString(wire.AppendTag(b, number, wire.BytesType), cut(value))
}

// field appends a message within another.
func field(b []byte, number byte, fill func([]byte) []byte) []byte {
	b = long(b, number, 0)
	at := len(b)
	b = fill(b)
	long(b[:at-3], number, len(b)-at)
	return b
}

func named(key, value string) *common.KeyValue {
	return &common.KeyValue{Key: key, Value: &common.AnyValue{Value: &common.AnyValue_StringValue{StringValue: value}}}
}
