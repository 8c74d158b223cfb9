package partition

import (
	"math"
	"testing"
)

// ErrUnknown stops a replica, so it must cover every extension of a command and no invalid input.
func TestExtendedCommandsAreUnknown(t *testing.T) {
	for name, command := range map[string][]byte{
		"batch reserved byte": append([]byte{commandVersion, kindAppend, 0, 2}, make([]byte, 32)...),
		"settle cause":        {commandVersion, kindSettle, 0, 1, 1, byte(causes), 1, 0, 1},
		"settle field":        {commandVersion, kindSettle, 0, 1, 1, 0, 1, 0, 1, 7},
		"group type":          {commandVersion, kindCreateGroup, casualGroup + 1, 1, 'g', 0, 0, 0},
		"group start":         AppendCreateGroup(nil, &GroupSpec{Name: "g", From: StartPosition{Kind: AtTime + 1}}),
		"group field":         append(AppendCreateGroup(nil, &GroupSpec{Name: "g"}), 7),
		"delete field":        append(AppendDeleteGroup(nil, "g"), 7),
		"seek start":          AppendSeek(nil, "g", StartPosition{Kind: AtTime + 1}),
		"purge field":         append(AppendPurge(nil, 1), 7),
		"remove field":        append(AppendRemove(nil, []uint64{1, 2}), 7),
		"retention":           AppendConfigure(nil, &Settings{Retention: RetainLog + 1}),
		"overflow":            AppendConfigure(nil, &Settings{Overflow: DropOldest + 1}),
		"dispatch":            AppendConfigure(nil, &Settings{Dispatch: Random + 1}),
	} {
		want(t, name, New().Apply(1, 0, command).Err, ErrUnknown)
	}
	for name, command := range map[string][]byte{
		"empty batch":      append([]byte{commandVersion, kindAppend, 0, 0}, make([]byte, 32)...),
		"invalid filter":   AppendCreateGroup(nil, &GroupSpec{Name: "g", Filter: "a#"}),
		"negative time":    AppendSeek(nil, "g", StartPosition{Kind: AtTime, Value: math.MaxUint64}),
		"unsorted offsets": AppendRemove(nil, []uint64{1 << 62, 1}),
		"negative limit":   AppendConfigure(nil, &Settings{MaxDepth: -1}),
	} {
		want(t, name, New().Apply(1, 0, command).Err, ErrMalformed)
	}
}
