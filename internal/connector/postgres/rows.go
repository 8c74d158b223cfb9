package postgres

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/connector/driver"
)

// tableRows is the row format of PostgreSQL. The sink encodes the values, because that depends on
// the types of the columns.
var tableRows = driver.RowFormat{
	DefaultColumns: []transform.Column{{Name: "time"}, {Name: "topic"}, {Name: "payload"}, {Name: "raw"}},
	DefaultRow: func(m *transform.Input, topic string, payload, raw any) transform.Row {
		return transform.Row{m.Time, topic, payload, raw}
	},
	SuggestTable:         suggestTable,
	HasNamedDestinations: true,
	StoresLocalTopic:     true,
	RequiresJSON:         true,
}

// suggestType returns the SQL type for a value, or "" for nil. An integer gets a floating-point
// type, because a device that sends 21 may send 21.5 next.
func suggestType(value any) string {
	switch v := value.(type) {
	case nil:
		return ""
	case bool:
		return "boolean"
	case int:
		if int64(max(v, -v)) > 1<<53 {
			return "numeric"
		}
		return "double precision"
	case float64:
		return "double precision"
	case []byte:
		return "bytea"
	case time.Time:
		return "timestamptz"
	case transform.JSON:
		if v[0] != '{' && v[0] != '[' {
			return "numeric"
		}
		return "jsonb"
	case string:
		if _, err := time.Parse(time.RFC3339, v); err == nil {
			return "timestamptz"
		}
	}
	return "text"
}

// widenType returns an SQL type that accepts the values of both types.
func widenType(a, b string) string {
	both := []string{a, b}
	switch {
	case a == "" || a == b:
		return b
	case b == "":
		return a
	case slices.Contains(both, "bytea"):
		return "bytea"
	case slices.Contains(both, "jsonb"):
		return "jsonb"
	case slices.Contains(both, "numeric") && slices.Contains(both, "double precision"):
		return "numeric"
	}
	return "text"
}

// suggestTable implements driver.RowFormat.SuggestTable.
func suggestTable(r *config.ConnectorRoute) (observe func(transform.Row), suggest func() string) {
	types := map[int]string{} // the SQL type that fits the values of each column so far
	observe = func(row transform.Row) {
		for i, v := range row {
			types[i] = widenType(types[i], suggestType(v))
		}
	}
	return observe, func() string { return formatCreateTable(r, types) }
}

// formatCreateTable returns a CREATE TABLE statement for the rows of a route.
func formatCreateTable(r *config.ConnectorRoute, types map[int]string) string {
	create := "CREATE TABLE " + quoteTable(r.Topic)
	if !driver.HasColumns(r) {
		return create + " " + messagesDefinition + "; -- the connector creates this table"
	}
	var lines, key []string
	for i, c := range r.Transform.Columns {
		lines = append(lines, quoteIdentifier(c.Name)+" "+cmp.Or(types[i], "text /* no sample value to infer the type from; choose a type */"))
	}
	for _, name := range r.Transform.Key {
		key = append(key, quoteIdentifier(name))
	}
	if len(key) > 0 {
		lines = append(lines, "PRIMARY KEY ("+strings.Join(key, ", ")+")")
	}
	return fmt.Sprintf("%s (\n  %s\n);", create, strings.Join(lines, ",\n  "))
}
