package webhook

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
)

// This file encodes rows in the InfluxDB line protocol, as specified in
// https://docs.influxdata.com/influxdb/v2/reference/syntax/line-protocol/.

var (
	measurementEscaper = strings.NewReplacer(",", `\,`, " ", `\ `)
	keyEscaper         = strings.NewReplacer(",", `\,`, " ", `\ `, "=", `\=`)
	// stringEscaper writes a line break as a backslash and a letter. The protocol has no escape for
	// a line break, and some servers end the line at one even inside a string.
	stringEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\\n`, "\r", `\\r`)
)

// pointPosition is the position of a message in its queue.
type pointPosition struct {
	partition int
	offset    uint64
}

// nanoseconds returns the sub-millisecond part of a row's timestamp, derived from the message's
// position and the row number. InfluxDB keeps only one point per series and timestamp, and arrival
// times have millisecond resolution. Without this part, rows from the same millisecond would
// overwrite each other. The result is the same on a retry. It differs between messages with nearby
// offsets, and between the rows of one message.
func (p pointPosition) nanoseconds(row int, hasEach bool) int64 {
	stride := uint64(1)
	if hasEach {
		stride = 1009 // coprime with a million, so that all million values are used
	}
	return int64((p.offset%1e6*stride + uint64(row) + uint64(p.partition)*104_729) % 1e6)
}

// appendPoints appends one line for each row that has a field value other than nil.
func appendPoints(dst []byte, r *config.ConnectorRoute, rows []transform.Row, arrival time.Time, position pointPosition) ([]byte, error) {
	t := r.Transform
	for number, row := range rows {
		start, separator, at := len(dst), byte(' '), arrival
		dst = append(dst, measurementEscaper.Replace(r.Topic)...)
		for i, c := range t.Columns {
			var err error
			switch v := row[i]; {
			case v == nil:
			case i < t.Tags:
				dst, err = appendTag(dst, c.Name, v)
			case c.Name == "time":
				at, err = convertTimestamp(v)
			default:
				dst = append(append(append(dst, separator), keyEscaper.Replace(c.Name)...), '=')
				dst, err = appendField(dst, cmp.Or(t.Types[c.Name], "float"), v)
				separator = ','
			}
			if err != nil {
				return nil, fmt.Errorf("column %s: %w", c.Name, err)
			}
		}
		if separator == ' ' {
			dst = dst[:start]
			continue
		}
		stamp := at.UnixNano()
		if at.Equal(arrival) {
			stamp += position.nanoseconds(number, t.Each != "")
		}
		dst = append(strconv.AppendInt(append(dst, ' '), stamp, 10), '\n')
	}
	return dst, nil
}

// appendTag appends a tag, unless its value is empty, which InfluxDB rejects.
func appendTag(dst []byte, name string, v any) ([]byte, error) {
	text := string(transform.AppendText(nil, v))
	if strings.ContainsAny(text, "\\\r\n") { // InfluxDB has no unambiguous escape for these
		return nil, fmt.Errorf("a tag cannot contain a backslash or a line break, but its value is %s", transform.Describe(v))
	} else if text == "" {
		return dst, nil
	}
	return append(append(append(append(dst, ','), keyEscaper.Replace(name)...), '='), keyEscaper.Replace(text)...), nil
}

// appendField appends a field value with its declared type. InfluxDB fixes the type of a field when
// it receives the first value. If that value had the wrong type, all later values could be
// rejected.
func appendField(dst []byte, fieldType string, value any) ([]byte, error) {
	if fieldType == "string" {
		return append(append(append(dst, '"'), stringEscaper.Replace(string(transform.AppendText(nil, value)))...), '"'), nil
	}
	if text, ok := value.(transform.JSON); ok { // may be a large integer
		if _, err := strconv.ParseInt(string(text), 10, 64); err == nil && fieldType == "integer" {
			return append(append(dst, text...), 'i'), nil
		} else if n, err := strconv.ParseFloat(string(text), 64); err == nil {
			value = n
		}
	}
	isBool, isNumber, isInteger := false, false, false
	switch v := value.(type) {
	case bool:
		isBool = true
	case int:
		isNumber, isInteger = true, true
	case float64:
		isNumber, isInteger = true, v == math.Trunc(v) && math.Abs(v) < 1<<63
	}
	switch {
	case fieldType == "float" && isNumber, fieldType == "boolean" && isBool:
		return transform.AppendText(dst, value), nil
	case fieldType == "integer" && isInteger:
		return append(transform.AppendText(dst, value), 'i'), nil
	}
	return nil, fmt.Errorf("%s does not match the field's type (%s); convert the value, or declare another type in the route's 'types' setting", transform.Describe(value), fieldType)
}

func convertTimestamp(v any) (time.Time, error) {
	at, ok := v.(time.Time)
	if !ok {
		return at, fmt.Errorf("%s is not a time; convert it with parseTime", transform.Describe(v))
	} else if at.Year() < 1678 || at.Year() > 2261 {
		return at, fmt.Errorf("InfluxDB cannot store a time in the year %d", at.Year())
	}
	return at, nil
}
