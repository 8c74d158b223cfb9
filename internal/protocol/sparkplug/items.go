package sparkplug

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"time"
)

// Items returns the metrics as objects for route expressions; docs/integrations/sparkplug.md lists
// their fields. It omits template definitions, which are not measurements. arrival is the time of a
// metric if neither it nor the payload has a timestamp.
func (p *Payload) Items(arrival time.Time) []any {
	items := make([]any, 0, len(p.Metrics))
	for i := range p.Metrics {
		m := &p.Metrics[i]
		if m.isDefinition {
			continue
		}
		value := convertValue(m.Value)
		item := map[string]any{
			"name": nilIfEmpty(m.Name), "alias": nil, "type": nilIfEmpty(m.Type), "unit": nilIfEmpty(m.Unit), "historical": m.Historical,
			"time": arrival, "value": value, "number": convertToNumber(value),
		}
		if m.isUnnamed {
			item["name"] = nil
		}
		if m.Alias != nil {
			item["alias"] = convertValue(*m.Alias)
		}
		if millis := cmp.Or(m.millis, p.millis); millis != 0 {
			item["time"] = convertValue(dateTime(millis))
		}
		items = append(items, item)
	}
	return items
}

// CheckResolved returns an error that describes the first metric whose name is unknown, or whose
// value depends on a type that is unknown.
func (p *Payload) CheckResolved() error {
	for i := range p.Metrics {
		switch m := &p.Metrics[i]; {
		case m.isDefinition:
		case m.isUnnamed && m.Alias != nil:
			return fmt.Errorf("alias %d has no name", *m.Alias)
		case m.isUnnamed:
			return fmt.Errorf("metric %d has neither a name nor an alias", i)
		case m.hasUnknownSign:
			return fmt.Errorf("the metric %.80q has no data type, so its sign is unknown", m.Name)
		}
	}
	return nil
}

func nilIfEmpty(s string) any {
	if s == "" {
		return nil
	}
	return s
}

// convertValue converts a decoded value to the types that expressions use.
func convertValue(value any) any {
	switch v := value.(type) {
	case wideInt:
		return convertValue(int64(v))
	case wideUint:
		return convertValue(uint64(v))
	case int64:
		if int64(int(v)) == v {
			return int(v)
		}
	case uint64:
		if v <= math.MaxInt {
			return int(v)
		}
	case float32: // a plain conversion would turn 21.1 into 21.100000381469727
		// Parsing cannot fail, because v is finite.
		wide, _ := strconv.ParseFloat(strconv.FormatFloat(float64(v), 'g', -1, 32), 64)
		return wide
	case dateTime:
		return time.UnixMilli(int64(v)).UTC()
	case []any:
		items := make([]any, len(v))
		for i := range v {
			items[i] = convertValue(v[i])
		}
		return items
	case []map[string]any:
		rows := make([]any, len(v))
		for i := range v {
			row := make(map[string]any, len(v[i]))
			for name, cell := range v[i] {
				row[name] = convertValue(cell)
			}
			rows[i] = row
		}
		return rows
	}
	return value
}

// convertToNumber returns a result of convertValue if it is a number, 1 or 0 for a Boolean, and
// otherwise nil.
func convertToNumber(value any) any {
	switch value.(type) {
	case int, int64, uint64, float64:
		return value
	case bool:
		if value == true {
			return 1
		}
		return 0
	}
	return nil
}
