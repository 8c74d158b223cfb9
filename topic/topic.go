// Package topic validates and matches MQTT topic names and topic filters (sections 4.7 and 4.8.2 of
// the specification). It also provides [Router], a concurrent index that finds all subscriptions
// matching a topic name.
//
// Messages are published to a topic name, such as "sport/tennis/player1". A name consists of levels
// separated by '/', and a level may be empty. Subscriptions use a topic filter, which may contain
// wildcards: '+' matches exactly one level, and '#' matches its parent level and any number of
// levels below it. A filter that starts with a wildcard does not match a name that starts with '$'.
//
// The package is independent of packets, clients and QoS; the caller defines the subscriber type.
// Its functions are safe for concurrent use and neither modify nor retain the byte slices passed to
// them. References of the form [MQTT-x.y.z-n] are normative statements of the MQTT 5.0
// specification.
package topic

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/bits"
	"strings"
	"unicode/utf8"
)

// MaxLength is the maximum length of a topic name or filter in bytes, set by the two-byte length
// prefix of MQTT strings [MQTT-4.7.3-3].
const MaxLength = 65535

// Errors returned by [ValidateName], [ValidateFilter] and [ParseShared]. In MQTT terms, ErrEncoding
// indicates a Malformed Packet; the other errors indicate an invalid topic name or filter.
var (
	// ErrEmpty means that the name or filter is empty [MQTT-4.7.3-1].
	ErrEmpty = errors.New("topic: name or filter is empty")
	// ErrTooLong means that the name or filter is longer than MaxLength [MQTT-4.7.3-3].
	ErrTooLong = errors.New("topic: longer than 65535 bytes")
	// ErrTooDeep means that the name or filter has more levels than the caller's limit.
	ErrTooDeep = errors.New("topic: too many levels")
	// ErrEncoding means that the name or filter is not valid UTF-8 or contains U+0000
	// [MQTT-1.5.4-1] [MQTT-4.7.3-2].
	ErrEncoding = errors.New("topic: not valid UTF-8 or contains U+0000")
	// ErrWildcard means that a topic name contains '+' or '#' [MQTT-3.3.2-2].
	ErrWildcard = errors.New("topic: wildcards are not allowed in a topic name")
	// ErrPlacement means that a wildcard in a filter does not occupy a whole level, or that '#' is
	// not the last level [MQTT-4.7.1-1] [MQTT-4.7.1-2].
	ErrPlacement = errors.New("topic: a wildcard must occupy a whole level, and # must be the last level")
	// ErrShare means that a filter starts with "$share/" but lacks a valid group name or a filter
	// after it [MQTT-4.8.2-1] [MQTT-4.8.2-2].
	ErrShare = errors.New("topic: shared subscription must have the form $share/<group>/<filter>, with no wildcards in the group")
)

// ValidateName checks that b is a valid topic name with at most maxLevels levels. A maxLevels of
// zero or less means no limit. It returns nil, [ErrEmpty], [ErrTooLong], [ErrEncoding],
// [ErrWildcard] or [ErrTooDeep].
func ValidateName(b []byte, maxLevels int) error {
	return validate(b, maxLevels, false)
}

// ValidateFilter checks that b is a valid topic filter with at most maxLevels levels, counting '#'
// as a level. A maxLevels of zero or less means no limit. It returns nil, [ErrEmpty], [ErrTooLong],
// [ErrEncoding], [ErrPlacement] or [ErrTooDeep].
//
// The $share/<group>/ prefix of a shared subscription is treated as two ordinary levels; use
// [ParseShared] to validate it.
func ValidateFilter(b []byte, maxLevels int) error {
	return validate(b, maxLevels, true)
}

func validate(b []byte, maxLevels int, wildcards bool) error {
	switch {
	case len(b) == 0:
		return ErrEmpty
	case len(b) > MaxLength:
		return ErrTooLong
	}
	levels, plain := scan(b)
	if !plain {
		if err := validateSlow(b, wildcards); err != nil {
			return err
		}
	}
	if maxLevels > 0 && levels > maxLevels {
		return ErrTooDeep
	}
	return nil
}

// Masks for checking eight bytes at a time: the lowest and the highest bit of each byte.
const (
	ones = 0x0101010101010101
	tops = 0x8080808080808080
)

// scan counts the levels of b and reports whether b is plain, that is, ASCII without U+0000 or
// wildcards. Most names are plain. scan runs for every publish, so it processes eight bytes at a
// time.
func scan(b []byte) (levels int, plain bool) {
	levels = 1
	var odd uint64
	for len(b) >= 8 {
		n, o := scanWord(binary.LittleEndian.Uint64(b))
		levels += n
		odd |= o
		b = b[8:]
	}
	if len(b) > 0 {
		tail := [8]byte{'a', 'a', 'a', 'a', 'a', 'a', 'a', 'a'}
		copy(tail[:], b)
		n, o := scanWord(binary.LittleEndian.Uint64(tail[:]))
		levels += n
		odd |= o
	}
	return levels, odd&tops == 0
}

// scanWord counts the slashes in eight bytes. odd is nonzero if any of the bytes is non-ASCII, zero
// or a wildcard.
func scanWord(w uint64) (slashes int, odd uint64) {
	// Each slash in w becomes a zero byte in x. The second statement sets the high bit of every
	// nonzero byte of x, by adding 0x7f to its low seven bits and ORing with x. The bytes whose
	// high bit stays clear are the slashes.
	x := w ^ ones*'/'
	slashes = 8 - bits.OnesCount64(((x&^tops)+(tops-ones)|x)&tops)
	// '#' and '+' differ in only one bit. Setting that bit in every byte turns '#' into '+', and
	// the XOR then turns both wildcards into zero bytes in y. The expression (y-ones)&^y&tops is
	// nonzero if any byte of y is zero.
	y := (w | ones*('+'^'#')) ^ ones*'+'
	odd = w | (w-ones)&^w | (y-ones)&^y
	return slashes, odd & tops
}

// validateSlow checks a name or filter that is not plain, byte by byte. Encoding errors take
// precedence over wildcard errors.
func validateSlow(b []byte, wildcards bool) error {
	misplaced := false
	for i, c := range b {
		switch c {
		case 0:
			return ErrEncoding
		case '+', '#':
			alone := (i == 0 || b[i-1] == '/') && (i == len(b)-1 || b[i+1] == '/')
			misplaced = misplaced || !alone || (c == '#' && i != len(b)-1) || !wildcards
		}
	}
	switch {
	case !utf8.Valid(b):
		return ErrEncoding
	case misplaced && !wildcards:
		return ErrWildcard
	case misplaced:
		return ErrPlacement
	}
	return nil
}

// Match reports whether filter matches name. A filter that starts with a wildcard does not match a
// name that starts with '$' [MQTT-4.7.2-1]. The result is undefined unless both arguments are
// valid.
//
// Match runs in linear time and does not allocate or recurse. To match a name against many filters,
// use a [Router].
func Match(filter, name []byte) bool {
	if len(filter) == 0 || len(name) == 0 {
		return false
	}
	if name[0] == '$' && (filter[0] == '+' || filter[0] == '#') {
		return false
	}
	for {
		want, filterRest, filterMore := bytes.Cut(filter, slash)
		if len(want) == 1 && want[0] == '#' {
			return true
		}
		have, nameRest, nameMore := bytes.Cut(name, slash)
		if (len(want) != 1 || want[0] != '+') && !bytes.Equal(want, have) {
			return false
		}
		if !nameMore {
			// "sport/#" matches "sport" too [MQTT-4.7.1-2].
			return !filterMore || (len(filterRest) == 1 && filterRest[0] == '#')
		}
		if !filterMore {
			return false
		}
		filter, name = filterRest, nameRest
	}
}

var slash = []byte{'/'}

// sharePrefix is the prefix of every shared subscription filter [MQTT-4.8.2-1].
const sharePrefix = "$share/"

// ParseShared splits a shared subscription filter of the form $share/<group>/<filter> into the
// group name and the remaining filter. If filter does not start with "$share/", it is returned
// unchanged as rest and shared is false.
//
// ParseShared returns [ErrShare] if the group name is empty or contains a wildcard, or if no filter
// follows it [MQTT-4.8.2-1] [MQTT-4.8.2-2]. It does not validate the remaining filter; call
// [ValidateFilter] on filter or rest.
func ParseShared(filter string) (group, rest string, shared bool, err error) {
	after, ok := strings.CutPrefix(filter, sharePrefix)
	if !ok {
		return "", filter, false, nil
	}
	group, rest, ok = strings.Cut(after, "/")
	if !ok || group == "" || rest == "" || strings.ContainsAny(group, "+#") {
		return "", "", true, ErrShare
	}
	return group, rest, true, nil
}

// hasWildcard reports whether a valid filter contains a wildcard.
func hasWildcard(filter string) bool {
	return strings.IndexByte(filter, '+') >= 0 || strings.IndexByte(filter, '#') >= 0
}
