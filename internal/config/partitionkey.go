package config

import (
	"errors"
	"strconv"
	"strings"
)

// A PartitionKey specifies which part of a message determines the message's partition: the whole
// topic, one topic level or a user property. The zero value specifies the whole topic. The whole
// topic is also used for a message that lacks the specified level or property.
type PartitionKey struct {
	Level    int    // topic level, counted from 1; 0 if unused
	Property string // name of a user property; empty if unused
	// JoinsClientEvents gives all events of one client the same key, instead of their topics.
	JoinsClientEvents bool
}

// ParsePartitionKey parses a partition_key value: "topic", "level:N" or "property:NAME". An empty
// string means "topic".
func ParsePartitionKey(text string) (k PartitionKey, err error) {
	kind, value, _ := strings.Cut(text, ":")
	switch n, _ := strconv.Atoi(value); {
	case text == "" || text == "topic":
	case kind == "level" && n > 0:
		k.Level = n
	case kind == "property" && value != "":
		k.Property = value
	default:
		err = errors.New("invalid partition key; use topic, level:N for the Nth topic level, or property:NAME for a user property")
	}
	return k, err
}
