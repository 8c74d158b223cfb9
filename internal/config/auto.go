package config

import (
	"maps"
	"math"
	"strings"
)

// Auto is the value of a number, size or duration that is written as auto. Only a setting with the
// tag auto accepts it. It is negative, so code that enforces positive limits ignores it.
const Auto = math.MinInt32

const autoText = "auto"

// Or returns v, or fallback if v is Auto.
func Or[T ~int | ~int64](v, fallback T) T {
	if v == Auto {
		return fallback
	}
	return v
}

// allowsAuto reports whether the setting accepts Auto.
func (f schemaField) allowsAuto() bool { return f.tag.Get("auto") != "" }

// isAuto reports whether the setting's value is Auto.
func (f schemaField) isAuto() bool { return f.value.CanInt() && f.value.Int() == Auto }

// FindAuto returns the first key whose value is Auto, or an overflow policy of that name. It
// returns "" if there is none.
func (d Document) FindAuto() (first string) {
	d = maps.Clone(d)
	maps.DeleteFunc(d, func(_, value string) bool { return !strings.Contains(value, autoText) })
	for key, f := range d.listFields() {
		isAuto := f.isAuto() || f.key == "overflow" && f.value.String() == autoText
		if isAuto && d[key] != "" && (first == "" || key < first) {
			first = key
		}
	}
	return first
}
