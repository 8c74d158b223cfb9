package transform

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	_ "time/tzdata" // the container image has no time zone database

	"github.com/expr-lang/expr/builtin"
	"github.com/expr-lang/expr/vm/runtime"
	"github.com/tidwall/gjson"
)

// function is a function that expressions can call.
type function struct {
	call       func(arguments ...any) (any, error)
	signatures []any // pointers to function types; empty if the arguments are not checked
	// takesEvaluator is true if this replacement of a built-in function takes the Evaluator as an
	// additional first argument.
	takesEvaluator bool
}

// publicFunctions are the functions that this package adds to Expr.
var publicFunctions = map[string]function{
	"parseTime": {call: parseTime, signatures: []any{new(func(any) any), new(func(any, string) any)}},
	"fromHex":   {call: decodeHex, signatures: []any{new(func(any) any)}},
	"toHex":     {call: encodeHex, signatures: []any{new(func(any) any)}},
	"uintBE":    newNumberReader(false, convertUnsigned),
	"uintLE":    newNumberReader(true, convertUnsigned),
	"intBE":     newNumberReader(false, convertSigned),
	"intLE":     newNumberReader(true, convertSigned),
	"floatBE":   newNumberReader(false, convertFloat),
	"floatLE":   newNumberReader(true, convertFloat),
}

// internalFunctions are the functions that rewriter inserts into expressions. If Expr has a
// built-in function NAME, the entry $NAME replaces it.
var internalFunctions = map[string]function{
	"$read": {call: func(a ...any) (any, error) { return a[0].(*Evaluator).readInput(a[1].(int)) }},
	"$charge": {call: func(a ...any) (any, error) {
		e := a[0].(*Evaluator)
		return a[1], e.charge(measureValue(a[1], e.remainingWork(), 0, valueBytes))
	}},
	"$chargeOperand": {call: func(a ...any) (any, error) {
		return a[1], a[0].(*Evaluator).chargeValue(a[1], operandCost(a[2].(int)))
	}},
	"$fromJSON": {takesEvaluator: true, call: func(a ...any) (any, error) {
		text, ok := a[1].(string)
		if !ok || !json.Valid([]byte(text)) {
			return nil, fmt.Errorf("fromJSON: %s is not valid JSON text", Describe(a[1]))
		}
		return a[0].(*Evaluator).decodeJSON(gjson.Parse(text), 0)
	}},
	"$split":      newSplitter(strings.SplitN),
	"$splitAfter": newSplitter(strings.SplitAfterN),
	"$chargeMatch": {call: func(a ...any) (any, error) {
		text, _ := asBytes(a[1]) // any other value fails or is false
		const stepsPerValue = 32
		return a[1], a[0].(*Evaluator).charge(int(min(int64(len(text))*int64(a[2].(int))/stepsPerValue, 1<<30)))
	}},
	"$trim":          {call: trimString},
	"$int":           {call: convertToInt},
	"$member":        {call: readMember},
	"$calendarToInt": {call: func(a ...any) (any, error) { return convertCalendarValue(a[0], true), nil }},
	"$between": {call: func(a ...any) (any, error) {
		return a[0] != nil && runtime.MoreOrEqual(a[0], a[1]) && runtime.LessOrEqual(a[0], a[2]), nil
	}},
	"$keys": {call: func(a ...any) (any, error) {
		names, _, err := listFields(a[0])
		return names, err
	}},
	"$values": {call: func(a ...any) (any, error) {
		_, values, err := listFields(a[0])
		return values, err
	}},
	"$toPairs": {call: listPairs},
	"$uniq":    {call: removeDuplicates},
	"$string":  {call: formatValue},
}

// readMember returns a field of an object or an item of an array, or nil if it does not exist. A
// negative index counts from the end.
func readMember(a ...any) (any, error) {
	from := reflect.ValueOf(a[0])
	switch key := reflect.ValueOf(a[1]); {
	case !key.IsValid():
	case from.Kind() == reflect.Map && key.Type().AssignableTo(from.Type().Key()) && key.Comparable():
		if v := from.MapIndex(key); v.IsValid() {
			return v.Interface(), nil
		}
	case (from.Kind() == reflect.Slice || from.Kind() == reflect.Array) && key.CanInt():
		if i, n := key.Int(), int64(from.Len()); -n <= i && i < n {
			v := from.Index(int((i + n) % n)).Interface()
			if b, ok := v.(byte); ok {
				return int(b), nil
			}
			return v, nil
		}
	}
	return nil, nil
}

// trimString is like trim in Expr, but limits the size of the set of characters to remove. The
// running time grows with the length of the string multiplied by the size of that set.
func trimString(a ...any) (any, error) {
	text, isText := a[0].(string)
	set, isSet := a[len(a)-1].(string)
	switch {
	case !isText:
		return nil, fmt.Errorf("trim: %s is not a string", Describe(a[0]))
	case len(a) == 1:
		return strings.TrimSpace(text), nil
	case !isSet || len(set) > 256:
		return nil, errors.New("trim: the characters to remove must be a string of at most 256 bytes")
	}
	return strings.Trim(text, set), nil
}

// convertToInt is like int in Expr, but rejects a number that is out of range.
func convertToInt(a ...any) (any, error) {
	if n, ok := a[0].(float64); ok && !(math.Abs(n) < math.MaxInt) {
		return nil, fmt.Errorf("int: %s is out of range", Describe(n))
	}
	return builtin.Int(a[0]), nil
}

// convertCalendarValue returns a weekday or a month as an int, and any other value unchanged. If
// includeItems is true, it also converts the items of an array.
func convertCalendarValue(value any, includeItems bool) any {
	switch v := value.(type) {
	case time.Weekday:
		return int(v)
	case time.Month:
		return int(v)
	case []any:
		if includeItems {
			items := make([]any, len(v))
			for i, item := range v {
				items[i] = convertCalendarValue(item, false)
			}
			return items
		}
	}
	return value
}

func listPairs(a ...any) (any, error) {
	names, values, err := listFields(a[0])
	for i, name := range names {
		names[i] = []any{name, values[i]}
	}
	return names, err
}

// removeDuplicates is like uniq in Expr, but takes linear instead of quadratic time.
func removeDuplicates(a ...any) (any, error) {
	items, ok := asArray(a[0])
	if !ok {
		return nil, fmt.Errorf("uniq: %s is not an array", Describe(a[0]))
	}
	unique, seen := []any{}, map[string]bool{}
	for _, item := range items {
		v, err := normalizeValue(item)
		if err != nil {
			return nil, err
		}
		if text := string(AppendJSON(nil, v)); !seen[text] {
			unique, seen[text] = append(unique, item), true
		}
	}
	return unique, nil
}

// formatValue is like the Expr function "string", but uses the format of AppendText and returns nil
// for nil.
func formatValue(a ...any) (any, error) {
	v, err := normalizeValue(a[0])
	if err != nil || v == nil {
		return nil, err
	}
	if b, ok := v.([]byte); ok {
		return string(b), nil
	}
	return string(AppendText(nil, v)), nil
}

var epochUnits = map[string]int64{"s": 1, "ms": 1e3, "us": 1e6, "ns": 1e9} // units per second

// parseTime converts its first argument, a Unix time or an ISO 8601 string, to a time. For a Unix
// time, the second argument is the unit. For an ISO 8601 string, the second argument is optional
// and names the time zone to use if the string has no offset.
func parseTime(a ...any) (any, error) {
	option := ""
	if len(a) > 1 {
		option, _ = a[1].(string)
	}
	if _, isTime := a[0].(time.Time); isTime || a[0] == nil {
		return a[0], nil
	}
	if perSecond, ok := epochUnits[option]; ok {
		return parseEpoch(a[0], perSecond)
	}
	text, ok := a[0].(string)
	if !ok {
		return nil, fmt.Errorf(`parseTime: %s needs a unit: "s", "ms", "us" or "ns"`, Describe(a[0]))
	}
	return parseISO8601(text, option)
}

func parseEpoch(value any, perSecond int64) (any, error) {
	text := string(AppendText(nil, value))
	if n, err := strconv.ParseInt(text, 10, 64); err == nil && max(n, -n)/perSecond < 1<<40 && n != math.MinInt64 {
		return time.Unix(n/perSecond, n%perSecond*(1e9/perSecond)).UTC(), nil
	}
	n, err := strconv.ParseFloat(text, 64)
	if seconds := n / float64(perSecond); err == nil && math.Abs(seconds) < 1<<40 {
		return time.UnixMicro(int64(math.Round(seconds * 1e6))).UTC(), nil
	}
	return nil, fmt.Errorf("parseTime: %s is not a valid Unix time in the specified unit", Describe(value))
}

// zones caches time zones by name. Its size is bounded, because only valid names are cached.
var zones sync.Map

func loadZone(name string) (*time.Location, error) {
	if zone, ok := zones.Load(name); ok {
		return zone.(*time.Location), nil
	}
	if name == "" || name == "Local" { // the nodes of a cluster may have different local zones
		return nil, errors.New(`parseTime: the time has no UTC offset; pass its time zone as the second argument, such as "Europe/Berlin" or "UTC"`)
	}
	zone, err := time.LoadLocation(name)
	if err != nil || path.Clean(name) != name {
		return nil, fmt.Errorf("parseTime: unknown time zone %.40q", name)
	}
	zones.Store(name, zone)
	return zone, nil
}

// asBytes returns the bytes of a byte string, or of a string such as decoded Base64.
func asBytes(v any) ([]byte, error) {
	switch v := v.(type) {
	case []byte:
		return v, nil
	case string:
		return []byte(v), nil
	}
	return nil, fmt.Errorf("%s is not a byte string", Describe(v))
}

func decodeHex(a ...any) (any, error) {
	text, err := asBytes(a[0])
	if err != nil {
		return nil, err
	}
	return hex.AppendDecode([]byte{}, text)
}

func encodeHex(a ...any) (any, error) {
	b, err := asBytes(a[0])
	return hex.EncodeToString(b), err
}

// newNumberReader returns an Expr function that reads a binary number from a byte string. The
// function's arguments are the byte string, an offset and the size of the number in bytes.
func newNumberReader(littleEndian bool, convert func(bits uint64, size int) (any, error)) function {
	return function{signatures: []any{new(func(any, int, int) any)}, call: func(a ...any) (any, error) {
		b, err := asBytes(a[0])
		if err != nil {
			return nil, err
		}
		offset, size := runtime.ToInt(a[1]), runtime.ToInt(a[2])
		if size < 1 || size > 8 || offset < 0 || offset > len(b)-size {
			return nil, fmt.Errorf("cannot read a %d-byte number at offset %d; the data is %d bytes long", size, offset, len(b))
		}
		b = slices.Clone(b[offset : offset+size])
		if littleEndian {
			slices.Reverse(b)
		}
		bits := uint64(0)
		for _, c := range b {
			bits = bits<<8 | uint64(c)
		}
		return convert(bits, size)
	}}
}

func convertUnsigned(bits uint64, _ int) (any, error) {
	if bits > math.MaxInt {
		return float64(bits), nil
	}
	return int(bits), nil
}

func convertSigned(bits uint64, size int) (any, error) {
	n := int64(bits) << (64 - 8*size) >> (64 - 8*size)
	if int64(int(n)) != n {
		return float64(n), nil
	}
	return int(n), nil
}

func convertFloat(bits uint64, size int) (any, error) {
	switch size {
	case 4: // use the shortest decimal form, so that 21.7 does not become 21.700000762939453
		return strconv.ParseFloat(strconv.FormatFloat(float64(math.Float32frombits(uint32(bits))), 'g', -1, 32), 64)
	case 8:
		return math.Float64frombits(bits), nil
	}
	return nil, fmt.Errorf("the size of a floating-point number must be 4 or 8 bytes, not %d", size)
}
