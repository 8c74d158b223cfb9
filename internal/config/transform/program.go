// Package transform compiles and evaluates the expressions of a connector route, which filter
// messages and turn them into rows. The language is Expr (expr-lang.org), with the variables and
// functions that docs/integrations/transformations.md describes.
//
// The result of an evaluation depends only on the message, so that a retry produces the same rows.
// Its time and memory are bounded.
package transform

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// Column is a named expression.
type Column struct{ Name, Expression string }

// Spec holds the expressions of a route. Each is optional.
type Spec struct {
	Where   string // condition for the message, or for each item if it uses item or index
	Each    string // array that yields one row per item
	Columns []Column
}

// Input is the message that a Program is evaluated for.
type Input struct {
	ID, Topic          string
	Payload            []byte
	Time               time.Time // time of arrival at the broker
	ClientID, Username string    // empty if unknown
	Retain             bool
	QoS                int
	// UserProperties returns the MQTT user properties, with string values. It may be nil.
	UserProperties func() map[string]any
	// Sparkplug decodes the message. It returns nil if the topic is not a Sparkplug B topic. It may
	// be nil.
	Sparkplug func() (*SparkplugMessage, error)
}

// SparkplugMessage holds the variables of a Sparkplug B message. Evaluation does not modify it.
type SparkplugMessage struct {
	Fields  map[string]any // the variable sparkplug
	Metrics []any          // the variables metrics and all_metrics
	// Unresolved is the error for reading the variable metrics, if a name or a type is unknown.
	Unresolved error
}

// A Row holds one value for each column. A value is nil, or has one of the types bool, int,
// float64 (finite), string (valid UTF-8), []byte, time.Time and JSON.
type Row []any

// JSON is the valid JSON text of an object, an array, or an integer that does not fit in an int.
type JSON string

// CompileError is an error in one expression of a Spec.
type CompileError struct {
	Setting string // "where", "each" or "columns"
	Column  int    // index in Spec.Columns, if Setting is "columns"
	Err     error
}

func (e *CompileError) Error() string { return e.Setting + ": " + e.Err.Error() }

// Program is a compiled Spec. It is safe for concurrent use.
type Program struct {
	where, each *expression
	columns     []*expression
	names       []string
	inputs      []operand // variables and payload fields that the expressions read
}

// Compile compiles the expressions of s. It returns a Program only if there are no errors.
func Compile(s Spec) (*Program, []*CompileError) {
	p := new(Program)
	var problems []*CompileError
	compile := func(setting string, column int, text string) *expression {
		e, err := p.compileExpression(text, setting, s.Each != "" && setting != "each")
		if err != nil {
			problems = append(problems, &CompileError{setting, column, err})
		}
		return e
	}
	if s.Where != "" {
		p.where = compile("where", 0, s.Where)
	}
	if s.Each != "" {
		p.each = compile("each", 0, s.Each)
	}
	for i, c := range s.Columns {
		p.columns, p.names = append(p.columns, compile("columns", i, c.Expression)), append(p.names, c.Name)
	}
	if len(problems) > 0 {
		return nil, problems
	}
	return p, nil
}

// UsesVariable reports whether an expression reads the named variable.
func (p *Program) UsesVariable(name string) bool {
	return slices.ContainsFunc(p.inputs, func(in operand) bool { return in.name == name })
}

// sparkplugVariables lists the variables that Input.Sparkplug provides.
var sparkplugVariables = []string{"sparkplug", "metrics", "all_metrics"}

// UsesSparkplug reports whether an expression needs Input.Sparkplug.
func (p *Program) UsesSparkplug() bool {
	return slices.ContainsFunc(sparkplugVariables, p.UsesVariable)
}

// Limits for the evaluation of one message.
const (
	maxRows = 10_000
	// The total size of a message's rows is limited to baseOutputBytes plus outputFactor times the
	// size of its payload.
	baseOutputBytes, outputFactor = 4 << 20, 4
	// maxWork limits the number of values that an evaluation creates or visits. The limit is raised
	// by one for each byte of the payload.
	maxWork    = 1_000_000
	valueBytes = 16 // bytes of a string that count as one value
	// maxDuration limits expressions that are slow without creating values.
	maxDuration = 500 * time.Millisecond
	maxDepth    = 64 // nesting of arrays and objects that are decoded
)

var (
	errTooMuchWork = errors.New("the expression processes more than the limit of one million values per message")
	errTooSlow     = fmt.Errorf("the expressions exceed the time limit of %s per message", maxDuration)
	errTooDeep     = fmt.Errorf("the value is nested more than %d levels deep", maxDepth)
)

// Evaluate returns the rows for m and their approximate size in bytes. There are no rows if the
// message is filtered out. The rows do not alias m.Payload. An Evaluator must not be used
// concurrently.
//
// If the program has no columns, each row holds a single value: one item of the array that the
// "each" expression returns. If the program has no "each" expression either, the result is one
// empty row.
func (e *Evaluator) Evaluate(p *Program, m *Input) (rows []Row, size int, err error) {
	defer e.begin(nil, nil) // releases the message
	// Try twice. A timeout can be caused by a pause of the whole process rather than by the
	// expressions, so the message is rejected only if the second attempt times out too.
	for range 2 {
		e.begin(p, m)
		rows, err = e.evaluateRows()
		if !errors.Is(err, errTooSlow) {
			break
		}
	}
	return rows, e.size, err
}

func (e *Evaluator) evaluateRows() ([]Row, error) {
	p := e.program
	if p.where != nil && !p.where.usesItem {
		if holds, err := e.evaluateCondition(); !holds {
			return nil, err
		}
	}
	if p.each == nil {
		row, err := e.evaluateColumns()
		if err != nil {
			return nil, err
		}
		return []Row{row}, nil
	}
	items, err := e.evaluateItems()
	if err != nil {
		return nil, fmt.Errorf("each: %w", err)
	}
	var rows []Row
	for e.index, e.item = range items {
		holds, err := true, e.charge(1)
		if err == nil && p.where != nil && p.where.usesItem {
			holds, err = e.evaluateCondition()
		}
		if err == nil && holds {
			var row Row
			row, err = e.evaluateColumns()
			rows = append(rows, row)
		}
		if err != nil {
			return nil, fmt.Errorf("item %d: %w", e.index, err)
		}
	}
	return rows, nil
}

// evaluateCondition evaluates the where expression. As in SQL, nil counts as false.
func (e *Evaluator) evaluateCondition() (bool, error) {
	v, err := e.run(e.program.where)
	if err != nil {
		return false, fmt.Errorf("where: %w", err)
	}
	holds, ok := v.(bool)
	if !ok && v != nil {
		return false, fmt.Errorf("where: the result is %s, not true or false", Describe(v))
	}
	return holds, nil
}

func (e *Evaluator) evaluateItems() ([]any, error) {
	v, err := e.run(e.program.each)
	if err != nil || v == nil {
		return nil, err
	}
	items, ok := asArray(v)
	if !ok {
		return nil, fmt.Errorf("the result is %s, not an array; use toPairs to iterate over an object", Describe(v))
	}
	if len(items) > maxRows {
		return nil, fmt.Errorf("the array has %d items; the limit is %d", len(items), maxRows)
	}
	return items, nil
}

func (e *Evaluator) evaluateColumns() (Row, error) {
	p := e.program
	if len(p.columns) == 0 && p.each != nil {
		v, err := e.convertResult(e.item)
		return Row{v}, err
	}
	row := make(Row, len(p.columns))
	for i, column := range p.columns {
		v, err := e.runColumn(column)
		if err == nil {
			e.size += len(p.names[i]) // most formats repeat the name in each row
			row[i], err = e.convertResult(v)
		}
		if err != nil {
			return nil, fmt.Errorf("column %s: %w", p.names[i], err)
		}
	}
	return row, nil
}
