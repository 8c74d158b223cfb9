// Package sparkplug decodes Sparkplug B payloads (Eclipse Sparkplug 3.0, chapter 6) into values
// that can be displayed, encoded as JSON or stored as rows. The broker itself forwards payloads
// unchanged.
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

// Payload is a decoded Sparkplug B payload.
type Payload struct {
	Time    string   `json:"time,omitempty" format:"date-time" doc:"Timestamp of the payload, from the device's clock."`
	Seq     *uint64  `json:"seq,omitempty"`
	UUID    string   `json:"uuid,omitempty"`
	Body    []byte   `json:"body,omitempty"`
	Metrics []Metric `json:"metrics"`
	millis  uint64   // Time in Unix milliseconds, or 0
}

// Metric is a named value. The members of a template are flattened into separate metrics that
// follow it, named "template/member".
type Metric struct {
	Name       string  `json:"name,omitempty" doc:"Metric name. If the metric has only an alias, the name is looked up in the Sparkplug birth certificate in the message history."`
	Alias      *uint64 `json:"alias,omitempty"`
	Type       string  `json:"type,omitempty"`
	Time       string  `json:"time,omitempty" format:"date-time"`
	Unit       string  `json:"unit,omitempty" doc:"Engineering unit, from the engUnit property."`
	Historical bool    `json:"historical,omitempty"`
	Value      any     `json:"value" doc:"Metric value. Integers beyond 2^53, NaN and infinities are encoded as strings. A data set is an array of rows."`
	kind       uint64
	millis     uint64 // Time in Unix milliseconds, or 0
	// isUnnamed is true if the name of the metric, or of a template that contains it, is unknown.
	isUnnamed bool
	// hasUnknownSign is true for an integer without a type that would be negative if it is signed.
	hasUnknownSign bool
	isDefinition   bool // the metric is a template definition, or a member of one
}

// String formats the metrics on one line, such as "Heat=21.5 Pump=true".
func (p *Payload) String() string {
	words := make([]string, len(p.Metrics))
	for i, m := range p.Metrics {
		value, _ := json.Marshal(m.Value) // decoded values are always valid JSON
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

// Birth holds the metrics declared by a birth certificate. It supplies the names and types that
// later messages omit. The zero value declares no metrics.
type Birth struct {
	byAlias map[uint64]*declaration // nil for an alias that several metrics have
	byName  map[string]*declaration
	size    int
}

// declaration is what a birth certificate declares about a metric.
type declaration struct {
	name, unit string
	kind       uint64
}

// Birth interprets the payload as a birth certificate and returns its declarations. The result does
// not alias the encoded payload, and is safe for concurrent use.
func (p *Payload) Birth() Birth {
	b := Birth{byAlias: map[uint64]*declaration{}, byName: map[string]*declaration{}}
	for i := range p.Metrics {
		m := &p.Metrics[i]
		declared := &declaration{unit: m.Unit, kind: m.kind}
		b.size += 128 + len(m.Name) + len(m.Unit)
		if !m.isUnnamed {
			declared.name, b.byName[m.Name] = m.Name, declared
		}
		if m.Alias == nil {
			continue
		}
		if other, repeated := b.byAlias[*m.Alias]; repeated && (other == nil || other.name != declared.name) {
			declared = nil
		}
		b.byAlias[*m.Alias] = declared
	}
	return b
}

// Size returns the approximate memory that b uses, in bytes.
func (b Birth) Size() int { return b.size }

// complete fills in the metric's name from the birth certificate. It also fills in the unit and the
// type if the metric lacks them.
func (b Birth) complete(m *Metric) {
	declared := b.byName[m.Name]
	if m.Name == "" && m.Alias != nil {
		declared = b.byAlias[*m.Alias]
	}
	if declared != nil {
		m.Name, m.Unit, m.kind = declared.name, cmp.Or(m.Unit, declared.unit), cmp.Or(m.kind, declared.kind)
	}
	m.isUnnamed = m.isUnnamed || m.Name == ""
}

// A Decoder decodes payloads. Over all calls, it produces at most 250,000 values and decompresses
// at most 16 MiB, because a small payload can expand greatly in memory. The zero value is ready to
// use. A Decoder is not safe for concurrent use.
type Decoder struct {
	values       int
	decompressed int // bytes
	received     int // bytes passed to Decode
	err          error
}

const (
	maxValues = 250_000
	// A compressed payload may have freeValues, and valuesPerByte more for each of its bytes.
	freeValues, valuesPerByte = 2000, 8
	maxDepth                  = 16 // maximum nesting of templates
)

var (
	errMalformed = errors.New("the payload is not a valid Sparkplug B payload")
	errTooMuch   = errors.New("the Sparkplug B payload exceeds the limit of 250,000 values, 8 values per compressed byte or 16 nested templates")
)

// Decode decodes the payload b, using birth to resolve aliases. If b is compressed, the result is
// the payload that it contains. The result aliases b. Decode returns an error if b is not a
// Sparkplug B Protocol Buffers message or exceeds the decoder's limits.
func (d *Decoder) Decode(b []byte, birth Birth) (*Payload, error) {
	d.received += len(b)
	p, err := d.decodePlain(b, birth)
	if err != nil || p.UUID != compressedUUID {
		return p, err
	}
	if b, err = d.decompress(p); err != nil {
		return nil, err
	}
	p, err = d.decodePlain(b, birth)
	if err == nil && p.UUID == compressedUUID {
		return nil, errors.New("the Sparkplug B payload is compressed more than once")
	}
	return p, err
}

// Work estimates the cost of all calls to Decode so far, including failed ones, as the number of
// bytes that they have produced.
func (d *Decoder) Work() int { return d.decompressed + 128*d.values }

func (d *Decoder) decodePlain(b []byte, birth Birth) (*Payload, error) {
	d.err = nil
	p := &Payload{Metrics: []Metric{}}
	for f := range d.fields(b) {
		switch f.number {
		case 1:
			p.Time, p.millis = date(f.bits), f.bits
		case 2:
			p.Metrics = d.metric(p.Metrics, f.bytes, birth, templateScope{})
		case 3:
			p.Seq = &f.bits
		case 4:
			p.UUID = string(f.bytes)
		case 5:
			p.Body = f.bytes
		}
	}
	if d.err == nil && p.Time == "" && p.Seq == nil && len(p.Metrics) == 0 && p.UUID != compressedUUID {
		d.err = errMalformed // plain text often parses as a sequence of unknown fields
	}
	if d.err != nil {
		return nil, d.err
	}
	return p, nil
}

// countValues adds n to the number of decoded values and reports whether decoding may continue.
func (d *Decoder) countValues(n int) bool {
	d.values += n
	if d.values > maxValues || d.decompressed > 0 && d.values > freeValues+valuesPerByte*d.received {
		d.err = errTooMuch
	}
	return d.err == nil
}

// protobufField is one field of a Protocol Buffers message.
type protobufField struct {
	number protowire.Number
	bits   uint64 // value of a numeric field
	bytes  []byte // value of a length-delimited field; nil for a numeric field
}

// fields returns an iterator over the fields of the message b. It stops once the decoder has an
// error.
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
			b = b[size:]
			switch form {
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

// Field numbers of a metric's value. The six scalar fields start at metricScalar.
const (
	metricScalar   = 10
	metricBytes    = 16
	metricDataSet  = 17
	metricTemplate = 18
)

// templateScope describes the template that contains a metric. The zero value means none.
type templateScope struct {
	prefix                  string // of the members' names
	depth                   int
	isUnnamed, isDefinition bool
}

// metric decodes a metric and appends it to list, followed by its members if it is a template.
func (d *Decoder) metric(list []Metric, b []byte, birth Birth, parent templateScope) []Metric {
	m := Metric{isDefinition: parent.isDefinition}
	var value protobufField
	null := false
	for f := range d.fields(b) {
		switch n := f.number; {
		case n == 1 && len(f.bytes) > 0:
			m.Name, m.isUnnamed = parent.prefix+string(f.bytes), parent.isUnnamed
		case n == 2:
			m.Alias = &f.bits
		case n == 3:
			m.Time, m.millis = date(f.bits), f.bits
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
	if !d.countValues(1+(len(m.Name)+len(m.Unit))/64) || null {
		return append(list, m)
	}
	switch value.number {
	case metricTemplate:
		return d.template(append(list, m), value.bytes, birth, parent.depth)
	case metricDataSet:
		m.Value = d.dataSet(value.bytes)
	case metricBytes:
		m.Value = d.array(m.kind, value.bytes)
	default:
		m.Value = scalar(m.kind, value, metricScalar)
		m.hasUnknownSign = m.kind == 0 && (value.number == metricScalar && value.bits >= 1<<31 || value.number == metricScalar+1 && value.bits >= 1<<63)
	}
	return append(list, m)
}

// template decodes the template b, which belongs to the last metric in list, and appends its
// members. It sets that metric's value to the name of the template definition.
func (d *Decoder) template(list []Metric, b []byte, birth Birth, depth int) []Metric {
	if depth == maxDepth {
		d.err = errTooMuch
	}
	own := len(list) - 1
	for f := range d.fields(b) {
		if f.number == 5 && f.bits != 0 {
			list[own].isDefinition = true
		}
	}
	parent := templateScope{list[own].label() + "/", depth + 1, list[own].isUnnamed, list[own].isDefinition}
	for f := range d.fields(b) {
		switch f.number {
		case 2:
			list = d.metric(list, f.bytes, birth, parent)
		case 4:
			list[own].Value = string(f.bytes)
		}
	}
	return list
}

// unit returns the engineering unit from a property set, which stores keys and values in parallel
// lists.
func (d *Decoder) unit(b []byte) (unit string) {
	keys, values, at := 0, 0, -1
	for f := range d.fields(b) {
		if f.number != 1 {
			continue
		}
		keys++
		if string(f.bytes) == "engUnit" {
			at = keys
		}
	}
	for f := range d.fields(b) {
		if f.number != 2 {
			continue
		}
		values++
		if values != at {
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

// dataSet decodes a data set into rows, each a map keyed by column name.
func (d *Decoder) dataSet(b []byte) []map[string]any {
	var names []string
	var kinds []uint64
	for f := range d.fields(b) {
		switch {
		case f.number == 2 && d.countValues(1):
			names = append(names, string(f.bytes))
		case f.number == 3 && f.bytes == nil && d.countValues(1):
			kinds = append(kinds, f.bits)
		// The column types are packed varints. Each takes one byte, because type numbers are below
		// 128.
		case f.number == 3 && d.countValues(len(f.bytes)):
			for _, kind := range f.bytes {
				kinds = append(kinds, uint64(kind))
			}
		}
	}
	rows := []map[string]any{}
	for f := range d.fields(b) {
		if f.number == 4 && d.countValues(1) {
			rows = append(rows, d.row(f.bytes, names[:min(len(names), len(kinds))], kinds))
		}
	}
	return rows
}

func (d *Decoder) row(b []byte, names []string, kinds []uint64) map[string]any {
	row, column := map[string]any{}, 0
	for cell := range d.fields(b) {
		if cell.number != 1 || column == len(names) || !d.countValues(1+len(names[column])/64) {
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
