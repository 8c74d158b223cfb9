package telemetry

import (
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	common "go.opentelemetry.io/proto/otlp/common/v1"
	resource "go.opentelemetry.io/proto/otlp/resource/v1"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	wire "google.golang.org/protobuf/encoding/protowire"
)

// run exports spans periodically and whenever a batch is full. After Stop, it exports the remaining
// spans and returns.
func (t *Tracer) run() {
	defer close(t.done)
	tick := time.NewTicker(sendEvery)
	defer tick.Stop()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() { // exits after Stop; in-flight requests are canceled after stopTimeout
		<-t.stop
		time.AfterFunc(stopTimeout, cancel)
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
		for b, ok := t.nextBatch(all); ok && ctx.Err() == nil; b, ok = t.nextBatch(false) {
			encoded = encoded[:0]
			for i := range b.spans {
				encoded = b.spans[i].append(encoded)
			}
			t.reuse(b)
			failed = t.send(ctx, encoded, failed)
		}
	}
	_ = t.out.Stop(ctx) // the OTLP client buffers no spans, so an error loses nothing
}

// nextBatch removes and returns the oldest batch that is ready to send. If the argument is true,
// the current partial batch is queued first.
func (t *Tracer) nextBatch(all bool) (b spanBatch, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if all && len(t.batch.spans) > 0 {
		t.queueBatch()
	}
	if len(t.ready) == 0 {
		return b, false
	}
	b = t.ready[0]
	t.ready = slices.Delete(t.ready, 0, 1)
	return b, true
}

// reuse saves the buffers of an encoded batch for a later batch.
func (t *Tracer) reuse(b spanBatch) {
	clear(b.spans)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.spare = append(t.spare, spanBatch{b.spans[:0], b.topics[:0]})
}

// send uploads encoded spans and reports whether the upload failed. The argument failed is the
// result of the previous call. It lets send log only the first of a series of failures, and the
// first success after them.
func (t *Tracer) send(ctx context.Context, spans []byte, failed bool) bool {
	of := &otlp.ScopeSpans{Scope: &common.InstrumentationScope{Name: "millrace"}}
	of.ProtoReflect().SetUnknown(spans) // already encoded; unknown fields are sent verbatim
	err := t.out.UploadTraces(ctx, []*otlp.ResourceSpans{{
		Resource:   &resource.Resource{Attributes: []*common.KeyValue{stringKeyValue("service.name", "millrace"), stringKeyValue("service.instance.id", t.o.Node), stringKeyValue("service.version", t.o.Version)}},
		ScopeSpans: []*otlp.ScopeSpans{of},
	}})
	switch {
	case err != nil && !failed:
		text := err.Error()
		if u, err := url.Parse(t.o.Endpoint); err == nil && len(u.Path) > 1 {
			text = strings.ReplaceAll(text, u.EscapedPath(), "/<hidden>") // the path may be secret
		}
		t.o.Log.Warn("failed to export spans to the OpenTelemetry collector, dropping them", "error", text)
	case err == nil && failed:
		t.o.Log.Info("span export to the OpenTelemetry collector resumed")
	}
	return err != nil
}

// Protobuf field numbers of the OTLP messages ScopeSpans, Span, Status, KeyValue and AnyValue.
const (
	scopeSpans = 2

	spanTrace, spanID, spanParent, spanName, spanKind, spanFrom, spanTill = 1, 2, 4, 5, 6, 7, 8
	spanAttributes, spanStatus, spanFlags                                 = 9, 15, 16

	statusMessage, statusCode = 2, 3
	pairKey, pairValue        = 1, 2
	valueText, valueNumber    = 1, 3
)

// append encodes the span as an element of the spans field of ScopeSpans.
func (s *endedSpan) append(b []byte) []byte {
	return appendMessageField(b, scopeSpans, func(b []byte) []byte {
		b = wire.AppendBytes(wire.AppendTag(b, spanTrace, wire.BytesType), s.trace[:])
		b = wire.AppendBytes(wire.AppendTag(b, spanID, wire.BytesType), s.span[:])
		kind := otlp.Span_SPAN_KIND_CLIENT
		if s.name == "publish" {
			kind = otlp.Span_SPAN_KIND_SERVER
		}
		if s.parent != [8]byte{} {
			b = wire.AppendBytes(wire.AppendTag(b, spanParent, wire.BytesType), s.parent[:])
		}
		b = appendStringField(b, spanName, s.name)
		b = wire.AppendVarint(wire.AppendTag(b, spanKind, wire.VarintType), uint64(kind))
		b = wire.AppendFixed64(wire.AppendTag(b, spanFrom, wire.Fixed64Type), uint64(s.from.UnixNano()))
		b = wire.AppendFixed64(wire.AppendTag(b, spanTill, wire.Fixed64Type), uint64(s.till.UnixNano()))
		b = appendStringAttribute(b, "messaging.system", "mqtt")
		b = appendStringAttribute(b, "messaging.destination.name", s.attrs.Topic)
		b = appendStringAttribute(b, "messaging.client.id", s.attrs.Client)
		b = appendIntAttribute(b, "messaging.message.body.size", s.attrs.Size)
		b = appendIntAttribute(b, "messaging.mqtt.qos", int(s.attrs.QoS))
		if s.errorMessage != "" {
			b = appendMessageField(b, spanStatus, func(b []byte) []byte {
				return wire.AppendVarint(wire.AppendTag(appendStringField(b, statusMessage, s.errorMessage), statusCode, wire.VarintType), uint64(otlp.Status_STATUS_CODE_ERROR))
			})
		}
		// The trace flag "sampled".
		return wire.AppendFixed32(wire.AppendTag(b, spanFlags, wire.Fixed32Type), 1)
	})
}

// appendStringAttribute appends a span attribute with a string value.
func appendStringAttribute[T string | []byte](b []byte, key string, value T) []byte {
	value = truncate(value)
	return append(appendFieldHeader(appendAttributeHeader(b, key, 3+len(value)), valueText, len(value)), value...)
}

// appendIntAttribute appends a span attribute with an integer value.
func appendIntAttribute(b []byte, key string, value int) []byte {
	v := uint64(value)
	return wire.AppendVarint(append(appendAttributeHeader(b, key, 1+wire.SizeVarint(v)), valueNumber<<3), v)
}

// appendAttributeHeader appends the part of an attribute that precedes its value. size is the
// encoded size of the value.
func appendAttributeHeader(b []byte, key string, size int) []byte {
	b = appendFieldHeader(b, spanAttributes, 2+len(key)+3+size)
	b = append(append(b, pairKey<<3|byte(wire.BytesType), byte(len(key))), key...)
	return appendFieldHeader(b, pairValue, size)
}

// appendFieldHeader appends the tag and length of a field of up to 16,383 bytes. The length is
// always encoded in two bytes.
func appendFieldHeader(b []byte, number byte, size int) []byte {
	return append(b, number<<3|byte(wire.BytesType), byte(size)|0x80, byte(size>>7))
}

// truncate shortens value to at most maxTextLength bytes, without splitting a UTF-8 character.
func truncate[T string | []byte](value T) T {
	if len(value) > maxTextLength {
		value = T(strings.ToValidUTF8(string(value[:maxTextLength]), ""))
	}
	return value
}

func appendStringField(b []byte, number wire.Number, value string) []byte {
	return wire.AppendString(wire.AppendTag(b, number, wire.BytesType), truncate(value))
}

// appendMessageField appends a nested protobuf message, whose contents are appended by fill.
func appendMessageField(b []byte, number byte, fill func([]byte) []byte) []byte {
	b = appendFieldHeader(b, number, 0)
	at := len(b)
	b = fill(b)
	appendFieldHeader(b[:at-3], number, len(b)-at)
	return b
}

func stringKeyValue(key, value string) *common.KeyValue {
	return &common.KeyValue{Key: key, Value: &common.AnyValue{Value: &common.AnyValue_StringValue{StringValue: value}}}
}
