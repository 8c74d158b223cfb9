package transform

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// AppendText appends a value of a Row as plain text. Numbers have no exponent, times are in RFC
// 3339 format and in UTC, byte strings are \x followed by hexadecimal digits, and nil is empty.
func AppendText(dst []byte, value any) []byte {
	switch v := value.(type) {
	case bool:
		return strconv.AppendBool(dst, v)
	case int:
		return strconv.AppendInt(dst, int64(v), 10)
	case float64:
		return strconv.AppendFloat(dst, v, 'f', -1, 64)
	case string:
		return append(dst, v...)
	case JSON:
		return append(dst, v...)
	case []byte:
		return hex.AppendEncode(append(dst, `\x`...), v)
	case time.Time:
		return v.UTC().AppendFormat(dst, time.RFC3339Nano)
	}
	return dst
}

// AppendJSON appends a value of a Row as JSON, on one line. Byte strings become Base64 strings.
func AppendJSON(dst []byte, value any) []byte {
	switch v := value.(type) {
	case nil:
		return append(dst, "null"...)
	case string:
		b := bytes.NewBuffer(dst)
		encoder := json.NewEncoder(b)
		encoder.SetEscapeHTML(false)
		_ = encoder.Encode(v) // cannot fail for a string
		return b.Bytes()[:b.Len()-1]
	case JSON:
		if !strings.ContainsAny(string(v), "\r\n") {
			return append(dst, v...)
		}
		b := bytes.NewBuffer(dst)
		_ = json.Compact(b, []byte(v)) // v is valid
		return b.Bytes()
	case []byte:
		return append(base64.StdEncoding.AppendEncode(append(dst, '"'), v), '"')
	case time.Time:
		return append(AppendText(append(dst, '"'), v), '"')
	}
	return AppendText(dst, value)
}

// AppendObject appends a row as a JSON object whose keys are the column names. If there are no
// columns, it appends the row's only value.
func AppendObject(dst []byte, columns []Column, row Row) []byte {
	if len(columns) == 0 {
		return AppendJSON(dst, row[0])
	}
	for i, c := range columns {
		dst = append(AppendJSON(append(dst, "{,"[min(i, 1)]), c.Name), ':')
		dst = AppendJSON(dst, row[i])
	}
	return append(dst, '}')
}

// appendComposite appends an array or an object of Expr as JSON. Fields are sorted by name.
func appendComposite(dst []byte, value any) ([]byte, error) {
	items, isArray := asArray(value)
	brackets, names := "[]", []any(nil)
	if !isArray {
		var err error
		if names, items, err = listFields(value); err != nil {
			return nil, fmt.Errorf("the result is %s, which cannot be stored", Describe(value))
		}
		brackets = "{}"
	}
	dst = append(dst, brackets[0])
	for i, item := range items {
		v, err := normalizeValue(item)
		if err != nil {
			return nil, err
		}
		if i > 0 {
			dst = append(dst, ',')
		}
		if !isArray {
			dst = append(AppendJSON(dst, fmt.Sprint(names[i])), ':')
		}
		dst = AppendJSON(dst, v)
	}
	return append(dst, brackets[1]), nil
}

// listFields returns the names and values of an object, sorted by name.
func listFields(object any) (names, values []any, err error) {
	r := reflect.ValueOf(object)
	if r.Kind() != reflect.Map {
		return nil, nil, fmt.Errorf("%s is not an object", Describe(object))
	}
	type field struct {
		order       string
		name, value any
	}
	var fields []field
	for name, value := range r.Seq2() {
		fields = append(fields, field{fmt.Sprintf("%v\x00%[1]T", name.Interface()), name.Interface(), value.Interface()})
	}
	slices.SortFunc(fields, func(a, b field) int { return strings.Compare(a.order, b.order) })
	names, values = make([]any, len(fields)), make([]any, len(fields))
	for i, f := range fields {
		names[i], values[i] = f.name, f.value
	}
	return names, values, nil
}

// Describe returns a short description of a value for an error message, such as `the string "ON"`.
func Describe(value any) string {
	switch v := value.(type) {
	case nil:
		return "nil"
	case bool:
		return fmt.Sprint("the boolean ", v)
	case int, float64:
		return fmt.Sprint("the number ", v)
	case string:
		return fmt.Sprintf("the string %.40q", v)
	case JSON:
		return fmt.Sprintf("the JSON value %.40s", v)
	case []byte:
		return "a byte string"
	case time.Time:
		return "a time"
	case []any:
		return "an array"
	case map[string]any:
		return "an object"
	}
	return fmt.Sprintf("a value of type %T", value)
}
