package transform

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/expr-lang/expr/file"
	"github.com/expr-lang/expr/vm"
	"github.com/tidwall/gjson"
)

// Evaluator evaluates programs, and reuses its memory between messages. The zero value is ready to
// use.
type Evaluator struct {
	machine vm.VM
	inputs  []cachedInput // parallel to program.inputs
	evaluation
}

// evaluation is the state of an Evaluator for one message.
type evaluation struct {
	program *Program
	message *Input
	item    any
	index   int

	classified   bool   // text, isText and isJSON are valid
	text         string // copy of the payload
	isText       bool   // the payload is valid UTF-8
	isJSON       bool
	scanned      bool // scanRoot has run
	work, size   int
	decoded      int // number of JSON values decoded
	firstCharged time.Time
}

type cachedInput struct {
	value       any
	known       bool
	column      any // result of runColumn
	columnKnown bool
	root        fieldMatch // set by scanRoot
}

func (e *Evaluator) begin(p *Program, m *Input) {
	e.evaluation = evaluation{program: p, message: m}
	clear(e.inputs)
	if p != nil && len(e.inputs) < len(p.inputs) {
		e.inputs = make([]cachedInput, len(p.inputs))
	}
}

func (e *Evaluator) run(x *expression) (any, error) {
	if x.input >= 0 {
		return e.readInput(x.input)
	}
	e.machine.MemoryBudget = uint(maxWork + len(e.message.Payload))
	v, err := e.machine.Run(x.code, e)
	if located, ok := errors.AsType[*file.Error](err); ok { // its text has several lines
		switch {
		case errors.Is(err, errTooSlow):
			return nil, errTooSlow
		case strings.Contains(located.Message, "<nil>") || strings.Contains(located.Message, "is nil"):
			return nil, errors.New(located.Message + "; a field is missing or null. Check the field with '!= nil', or set a default value with the '??' operator")
		}
		return nil, errors.New(located.Message)
	}
	return v, err
}

// runColumn is like run, except when x only selects a part of a JSON payload. If that part is an
// object, an array or an integer too large for an int, runColumn returns it as JSON text without
// decoding it.
func (e *Evaluator) runColumn(x *expression) (any, error) {
	if x.input < 0 || e.program.inputs[x.input].name != "payload" {
		return e.run(x)
	}
	e.classifyPayload()
	if !e.isJSON {
		return e.run(x)
	}
	cached := &e.inputs[x.input]
	if cached.columnKnown {
		return cached.column, nil
	}
	field, err := e.findField(x.input)
	var v any
	if err == nil && field.Type != gjson.JSON {
		v, err = e.decodeJSON(field, 0)
	}
	_, rounded := v.(float64)
	if field.Type == gjson.JSON || rounded && !strings.ContainsAny(field.Raw, ".eE") {
		v = JSON(strings.TrimSpace(field.Raw))
	}
	cached.column, cached.columnKnown = v, err == nil
	return v, err
}

func (e *Evaluator) classifyPayload() {
	if payload := e.message.Payload; !e.classified {
		e.classified, e.text, e.isText = true, string(payload), utf8.Valid(payload)
		e.isJSON = e.isText && json.Valid(payload)
	}
}

// findField returns the part of a JSON payload that the input with the given index selects. It
// fails if a name on the input's path is repeated.
func (e *Evaluator) findField(at int) (gjson.Result, error) {
	found := gjson.Parse(e.text)
	for depth, step := range e.program.inputs[at].path {
		var match fieldMatch
		switch {
		case found.IsArray():
			match.value = found.Get(gjson.Escape(step))
		case !found.IsObject():
		case depth == 0:
			e.scanRoot(found)
			match = e.inputs[at].root
		default:
			for name, value := range found.ForEach {
				if name.Str == step {
					match.add(value)
				}
			}
		}
		found = match.value
		if match.count > 1 {
			return gjson.Result{}, newRepeatedNameError(step)
		}
	}
	return found, nil
}

// fieldMatch is the result of searching a JSON object for a name.
type fieldMatch struct {
	value gjson.Result
	count int
}

func (m *fieldMatch) add(value gjson.Result) { m.value, m.count = value, m.count+1 }

// scanRoot searches the payload for the first name of every input's path, in one pass.
func (e *Evaluator) scanRoot(root gjson.Result) {
	if e.scanned {
		return
	}
	e.scanned = true
	for name, value := range root.ForEach {
		for i := range e.program.inputs {
			if path := e.program.inputs[i].path; len(path) > 0 && path[0] == name.Str {
				e.inputs[i].root.add(value)
			}
		}
	}
}

// newRepeatedNameError returns the error for a repeated name in a JSON object. JSON parsers differ
// in the value that they keep, so the destination could store a value that no condition checked.
func newRepeatedNameError(name string) error {
	return fmt.Errorf("a JSON object has more than one field named %.40q; the publisher must send each field once", name)
}

func (e *Evaluator) readInput(at int) (v any, err error) {
	in, cached := e.program.inputs[at], &e.inputs[at]
	switch {
	case in.name == "item":
		return e.item, nil
	case in.name == "index":
		return e.index, nil
	case cached.known:
		return cached.value, nil
	case in.name == "payload":
		v, err = e.readPayload(at)
	case slices.Contains(sparkplugVariables, in.name):
		v, err = e.readSparkplug(in.name)
	default:
		v = e.readVariable(in.name)
	}
	cached.value, cached.known = v, err == nil
	return v, err
}

func (e *Evaluator) readPayload(at int) (any, error) {
	e.classifyPayload()
	switch {
	case e.isJSON:
		field, err := e.findField(at)
		if err != nil {
			return nil, err
		}
		return e.decodeJSON(field, 0)
	case e.text == "":
		return nil, nil
	case len(e.program.inputs[at].path) > 0:
		return nil, errors.New("the payload is not valid JSON, so it has no fields")
	case e.isText:
		return e.text, nil
	}
	return []byte(e.text), nil
}

func (e *Evaluator) readSparkplug(name string) (any, error) {
	var m *SparkplugMessage
	if decode := e.message.Sparkplug; decode != nil {
		var err error
		if m, err = decode(); err != nil {
			return nil, err
		}
	}
	switch {
	case m == nil && name == "sparkplug":
		return nil, nil
	case m == nil:
		return []any{}, nil
	case name == "sparkplug":
		return m.Fields, nil
	case name == "metrics" && m.Unresolved != nil:
		return nil, m.Unresolved
	}
	return m.Metrics, nil
}

func (e *Evaluator) readVariable(name string) any {
	m := e.message
	switch name {
	case "id":
		return m.ID
	case "topic":
		return m.Topic
	case "levels":
		levels := make([]any, 0, strings.Count(m.Topic, "/")+1)
		for level := range strings.SplitSeq(m.Topic, "/") {
			levels = append(levels, level)
		}
		return levels
	case "text":
		e.classifyPayload()
		if e.isText {
			return e.text
		}
	case "bytes":
		return append([]byte{}, m.Payload...)
	case "time":
		return m.Time
	case "client_id":
		return nilIfEmpty(m.ClientID)
	case "username":
		return nilIfEmpty(m.Username)
	case "retain":
		return m.Retain
	case "qos":
		return m.QoS
	case "properties":
		if m.UserProperties != nil {
			return m.UserProperties()
		}
		return map[string]any{}
	}
	return nil
}

func nilIfEmpty(s string) any {
	if s == "" {
		return nil
	}
	return s
}

// decodeJSON converts JSON to the Go values that Expr works with. An integer becomes an int, so
// that it prints without an exponent. An object must not have two fields with the same name.
func (e *Evaluator) decodeJSON(r gjson.Result, depth int) (v any, err error) {
	switch r.Type {
	case gjson.Null:
		return nil, nil
	case gjson.True, gjson.False:
		return r.Type == gjson.True, nil
	case gjson.String:
		return r.Str, nil
	case gjson.Number:
		if !strings.Contains(r.Raw, ".") {
			if n, err := strconv.Atoi(r.Raw); err == nil {
				return n, nil
			}
		}
		return r.Num, nil
	}
	if depth == maxDepth {
		return nil, errTooDeep
	}
	items, fields, isArray := []any{}, map[string]any{}, r.IsArray()
	r.ForEach(func(key, value gjson.Result) bool {
		e.work++
		// Decoded values take many times the size of their text.
		e.decoded++
		if e.decoded > maxWork || e.remainingWork() < 0 {
			err = errTooMuchWork
		} else {
			v, err = e.decodeJSON(value, depth+1)
			if isArray {
				items = append(items, v)
			} else if _, repeated := fields[key.Str]; repeated {
				err = newRepeatedNameError(key.Str)
			} else {
				fields[key.Str] = v
			}
		}
		return err == nil
	})
	if isArray {
		return items, err
	}
	return fields, err
}

func (e *Evaluator) remainingWork() int { return maxWork + len(e.message.Payload) - e.work }

// charge counts work against the limits of the evaluation.
func (e *Evaluator) charge(work int) error {
	e.work += work
	if e.remainingWork() < 0 {
		return errTooMuchWork
	}
	if e.firstCharged.IsZero() {
		e.firstCharged = time.Now()
	} else if time.Since(e.firstCharged) > maxDuration {
		return errTooSlow
	}
	return nil
}

// measureValue returns the number of values in v. If there are more than limit, it may stop
// counting and return any number above limit. A value that v refers to several times counts each
// time, as it would when v is printed or compared. In a byte string, bytesPerValue bytes count as
// one value.
func measureValue(v any, limit, depth, bytesPerValue int) int {
	n := 1
	switch v := v.(type) {
	case nil, bool, int, float64, time.Time:
		return n
	case string:
		return n + len(v)/valueBytes
	case []byte:
		return n + len(v)/bytesPerValue
	case []int:
		return n + len(v)
	}
	if depth > 2*maxDepth {
		return limit + 1
	}
	switch r := reflect.ValueOf(v); r.Kind() {
	case reflect.Slice, reflect.Array:
		for i := 0; i < r.Len() && n <= limit; i++ {
			n += measureValue(r.Index(i).Interface(), limit-n, depth+1, bytesPerValue)
		}
	case reflect.Map:
		for it := r.MapRange(); n <= limit && it.Next(); {
			n += measureValue(it.Key().Interface(), limit-n, depth+1, bytesPerValue) + measureValue(it.Value().Interface(), limit-n, depth+1, bytesPerValue)
		}
	}
	return n
}

// asArray returns the items of any kind of array. A byte string is not an array.
func asArray(v any) ([]any, bool) {
	switch v := v.(type) {
	case []any:
		return v, true
	case []byte:
		return nil, false
	}
	r := reflect.ValueOf(v)
	if r.Kind() != reflect.Slice && r.Kind() != reflect.Array {
		return nil, false
	}
	items := make([]any, r.Len())
	for i := range items {
		items[i] = r.Index(i).Interface()
	}
	return items, true
}

// convertResult converts the result of an expression to one of the types of a Row, and counts its
// size.
func (e *Evaluator) convertResult(result any) (any, error) {
	v, err := normalizeValue(result)
	if err != nil {
		return nil, err
	}
	e.size += 32
	switch v := v.(type) {
	case string:
		e.size += len(v)
	case JSON:
		e.size += len(v)
	case []byte:
		e.size += len(v)
	}
	return v, CheckRowSize(e.size, len(e.message.Payload))
}

// CheckRowSize returns an error if the rows of one message are too large. Both sizes are in bytes.
func CheckRowSize(size, payloadSize int) error {
	if limit := baseOutputBytes + outputFactor*payloadSize; size > limit {
		return fmt.Errorf("the rows produced from this message exceed the limit of %d bytes", limit)
	}
	return nil
}

func normalizeValue(value any) (any, error) {
	switch v := value.(type) {
	case nil, bool, int, []byte, JSON:
		return value, nil
	case float64:
		if math.IsNaN(v) || math.IsInf(v, 0) {
			return nil, fmt.Errorf("the result is %v, not a finite number", v)
		}
		return value, nil
	case string:
		if !utf8.ValidString(v) {
			return []byte(v), nil
		}
		return value, nil
	case time.Time:
		if year := v.UTC().Year(); year < 1 || year > 9999 {
			return nil, fmt.Errorf("the resulting time is out of range (year %d); check the unit of the timestamp", year)
		}
		return value, nil
	case time.Duration:
		return v.Seconds(), nil
	}
	switch r := reflect.ValueOf(value); {
	case r.CanInt() && int64(int(r.Int())) == r.Int():
		return int(r.Int()), nil
	case r.CanInt():
		return JSON(strconv.FormatInt(r.Int(), 10)), nil
	case r.CanUint():
		return JSON(strconv.FormatUint(r.Uint(), 10)), nil
	}
	text, err := appendComposite(nil, value)
	return JSON(text), err
}
