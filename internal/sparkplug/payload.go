// Package sparkplug reads the payloads of Sparkplug B (Eclipse Sparkplug 3.0, chapter 6) into a
// form that people and JSON can take. It is for looking at messages: the broker passes them on as
// they are.
package sparkplug

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// Payload is what a message says.
type Payload struct {
	Time    string   `json:"time,omitempty" format:"date-time" doc:"By the clock of the device."`
	Seq     *uint64  `json:"seq,omitempty"`
	UUID    string   `json:"uuid,omitempty"`
	Body    []byte   `json:"body,omitempty"`
	Metrics []Metric `json:"metrics"`
}

// Metric is a value with its name. The members of a template follow it as metrics of their own,
// with its name and a slash before theirs.
type Metric struct {
	Name       string  `json:"name,omitempty" doc:"Of an alias: that in the birth certificate, if the history has it."`
	Alias      *uint64 `json:"alias,omitempty"`
	Type       string  `json:"type,omitempty"`
	Time       string  `json:"time,omitempty" format:"date-time"`
	Unit       string  `json:"unit,omitempty" doc:"The property engUnit."`
	Historical bool    `json:"historical,omitempty"`
	Value      any     `json:"value" doc:"Whole numbers beyond 2^53, NaN and infinities are text. A data set is a list of rows."`
	kind       uint64
}

// String gives the metrics in a line: Heat=21.5 Pump=true.
func (p *Payload) String() string {
	words := make([]string, len(p.Metrics))
	for i, m := range p.Metrics {
		value, _ := json.Marshal(m.Value) // it has nothing that JSON has not
		words[i] = m.label() + "=" + string(value)
	}
	return strings.Join(words, " ")
}

func (m *Metric) label() string {
	if m.Name == "" && m.Alias != nil {
		return fmt.Sprint("alias ", *m.Alias)
	}
	return m.Name
}

// BirthTopic tells whether messages of a topic have such payloads, and gives the topic of the birth
// certificate that names their aliases; "" if they need none.
func BirthTopic(topic string) (birth string, ok bool) {
	if !strings.HasPrefix(topic, "spBv1.0/") {
		return "", false
	}
	levels := strings.Split(topic, "/") // namespace, group, kind of message, node, device
	if len(levels) < 4 || len(levels) > 5 {
		return "", false
	}
	switch levels[2] {
	case "NBIRTH", "DBIRTH", "NDEATH", "DDEATH":
		return "", true
	case "NDATA", "DDATA", "NCMD", "DCMD":
		levels[2] = levels[2][:1] + "BIRTH"
		return strings.Join(levels, "/"), true
	}
	return "", false
}

// Birth is what a birth certificate declares: later messages may leave out names and types. The
// zero value declares nothing.
type Birth struct {
	byAlias map[uint64]*Metric
	byName  map[string]*Metric
}

// Birth takes a payload for a birth certificate.
func (p *Payload) Birth() Birth {
	b := Birth{map[uint64]*Metric{}, map[string]*Metric{}}
	for i := range p.Metrics {
		m := &p.Metrics[i]
		if b.byName[m.Name] = m; m.Alias != nil {
			b.byAlias[*m.Alias] = m
		}
	}
	return b
}

// complete adds to a metric what it has left out.
func (b Birth) complete(m *Metric) {
	declared := b.byName[m.Name]
	if m.Name == "" && m.Alias != nil {
		declared = b.byAlias[*m.Alias]
	}
	if declared != nil {
		m.Name, m.Unit, m.kind = declared.Name, cmp.Or(m.Unit, declared.Unit), cmp.Or(m.kind, declared.kind)
	}
}

// A Decoder reads payloads, so many that they make 250,000 values in all: a few bytes of a payload
// can be many in memory. The zero value is ready; it is for one goroutine.
type Decoder struct {
	values int
	err    error
}

const (
	maxValues = 250_000
	maxDepth  = 16 // of templates within templates
)

var (
	errMalformed = errors.New("sparkplug: not a payload of Sparkplug B")
	errTooMuch   = errors.New("sparkplug: too many values")
)

// Decode reads a payload, which the result refers to. It fails if that is no Protocol Buffers, or
// more than the decoder has room for.
func (d *Decoder) Decode(b []byte, birth Birth) (*Payload, error) {
	d.err = nil
	p := &Payload{Metrics: []Metric{}}
	for f := range d.fields(b) {
		switch f.number {
		case 1:
			p.Time = date(f.bits)
		case 2:
			p.Metrics = d.metric(p.Metrics, f.bytes, birth, "", 0)
		case 3:
			p.Seq = &f.bits
		case 4:
			p.UUID = string(f.bytes)
		case 5:
			p.Body = f.bytes
		}
	}
	if d.err == nil && p.Time == "" && p.Seq == nil && len(p.Metrics) == 0 {
		d.err = errMalformed // much text is a run of unknown fields
	}
	if d.err != nil {
		return nil, d.err
	}
	return p, nil
}

// spend counts values, and tells whether there is room for them.
func (d *Decoder) spend(n int) bool {
	if d.values += n; d.values > maxValues {
		d.err = errTooMuch
	}
	return d.err == nil
}

// protobufField is one of a message of Protocol Buffers.
type protobufField struct {
	number protowire.Number
	bits   uint64 // of a number
	bytes  []byte // nil: it is a number
}

// fields gives those of a message, until anything has failed.
func (d *Decoder) fields(b []byte) iter.Seq[protobufField] {
	return func(yield func(protobufField) bool) {
		for len(b) > 0 && d.err == nil {
			number, form, size := protowire.ConsumeField(b)
			if size < 0 {
				d.err = errMalformed
				return
			}
			_, _, tag := protowire.ConsumeTag(b)
			f, value := protobufField{number: number}, b[tag:size]
			switch b = b[size:]; form {
			case protowire.VarintType:
				f.bits, _ = protowire.ConsumeVarint(value)
			case protowire.BytesType:
				f.bytes, _ = protowire.ConsumeBytes(value)
			case protowire.Fixed32Type, protowire.Fixed64Type:
				f.bits = littleEndian(value)
			}
			if !yield(f) {
				return
			}
		}
	}
}

// The fields of a metric that have its value, after the six of scalar.
const (
	metricScalar   = 10
	metricBytes    = 16
	metricDataSet  = 17
	metricTemplate = 18
)

// metric appends a metric, and its members if it is a template.
func (d *Decoder) metric(list []Metric, b []byte, birth Birth, parent string, depth int) []Metric {
	var m Metric
	var value protobufField
	null := false
	for f := range d.fields(b) {
		switch n := f.number; {
		case n == 1 && len(f.bytes) > 0:
			m.Name = parent + string(f.bytes)
		case n == 2:
			m.Alias = &f.bits
		case n == 3:
			m.Time = date(f.bits)
		case n == 4:
			m.kind = f.bits
		case n == 5:
			m.Historical = f.bits != 0
		case n == 7:
			null = f.bits != 0
		case n == 9:
			m.Unit = d.unit(f.bytes)
		case n >= metricScalar && n <= metricTemplate:
			value = f
		}
	}
	birth.complete(&m)
	if m.kind < uint64(len(typeNames)) {
		m.Type = typeNames[m.kind]
	}
	if !d.spend(1+(len(m.Name)+len(m.Unit))/64) || null {
		return append(list, m)
	}
	switch value.number {
	case metricTemplate:
		return d.template(append(list, m), value.bytes, birth, depth)
	case metricDataSet:
		m.Value = d.dataSet(value.bytes)
	case metricBytes:
		m.Value = d.array(m.kind, value.bytes)
	default:
		m.Value = scalar(m.kind, value, metricScalar)
	}
	return append(list, m)
}

// template appends the members of the last metric of a list, whose value is the name of its
// definition.
func (d *Decoder) template(list []Metric, b []byte, birth Birth, depth int) []Metric {
	if depth == maxDepth {
		d.err = errTooMuch
	}
	own := len(list) - 1
	parent := list[own].label() + "/"
	for f := range d.fields(b) {
		switch f.number {
		case 2:
			list = d.metric(list, f.bytes, birth, parent, depth+1)
		case 4:
			list[own].Value = string(f.bytes)
		}
	}
	return list
}

// unit gives the engineering unit in a set of properties, which has keys and values side by side.
func (d *Decoder) unit(b []byte) (unit string) {
	keys, values, at := 0, 0, -1
	for f := range d.fields(b) {
		if f.number != 1 {
			continue
		}
		if keys++; string(f.bytes) == "engUnit" {
			at = keys
		}
	}
	for f := range d.fields(b) {
		if f.number != 2 {
			continue
		}
		if values++; values != at {
			continue
		}
		for v := range d.fields(f.bytes) {
			if v.number == 8 {
				unit = string(v.bytes)
			}
		}
	}
	return unit
}

// dataSet gives the rows of a table, each by the names of the columns.
func (d *Decoder) dataSet(b []byte) []map[string]any {
	var names []string
	var kinds []uint64
	for f := range d.fields(b) {
		switch {
		case f.number == 2 && d.spend(1):
			names = append(names, string(f.bytes))
		case f.number == 3 && f.bytes == nil && d.spend(1):
			kinds = append(kinds, f.bits)
		case f.number == 3 && d.spend(len(f.bytes)): // packed, and each is below 128
			for _, kind := range f.bytes {
				kinds = append(kinds, uint64(kind))
			}
		}
	}
	rows := []map[string]any{}
	for f := range d.fields(b) {
		if f.number == 4 && d.spend(1) {
			rows = append(rows, d.row(f.bytes, names[:min(len(names), len(kinds))], kinds))
		}
	}
	return rows
}

func (d *Decoder) row(b []byte, names []string, kinds []uint64) map[string]any {
	row, column := map[string]any{}, 0
	for cell := range d.fields(b) {
		if cell.number != 1 || column == len(names) || !d.spend(1+len(names[column])/64) {
			continue
		}
		row[names[column]] = nil
		for f := range d.fields(cell.bytes) {
			row[names[column]] = scalar(kinds[column], f, 1)
		}
		column++
	}
	return row
}
