package users

import (
	"fmt"
	"hash/maphash"
	"maps"
	"math"
	"math/bits"
	"slices"
	"sort"
	"strings"

	"github.com/tidwall/btree/v2"

	"github.com/millrace-mq/millrace/internal/platform/errlist"
)

// lineIndex finds the users in the text of a password file. It takes 12 to 20 bytes per user in
// addition to the text, and has no pointer per user that the garbage collector would follow. It is
// immutable.
type lineIndex struct {
	text       string
	isFromFile bool
	sorted     []uint32 // offset of each user's line, sorted by name
	// slots is a hash table with linear probing. A slot is 0, or the offset of a line plus 1.
	slots []uint32
	// profiles holds the fields of each distinct text between a password hash and an old one.
	profiles map[string]User
}

var indexSeed = maphash.MakeSeed()

// newLineIndex indexes the text of a password file. The error lists up to 20 invalid lines.
func newLineIndex(text, file string) (*lineIndex, error) {
	if int64(len(text)) >= math.MaxUint32 {
		return nil, fmt.Errorf("%s: a password file must be smaller than 4 GiB", file)
	}
	x := &lineIndex{text: text, profiles: map[string]User{}}
	offsets := make(map[string]uint32, strings.Count(text, "\n"))
	var errs []error
	number, end := 0, 0
	for record := range strings.Lines(text) {
		number, end = number+1, end+len(record)
		name, line, overrides := splitRecord(record)
		if overrides {
			delete(offsets, name)
		}
		u, err := parseUser(line)
		switch first, isDefined := offsets[name]; {
		case len(record) > maxLine:
			errs = append(errs, fmt.Errorf("%s:%d: the line is longer than %d bytes", file, number, maxLine))
		case err != nil:
			errs = append(errs, fmt.Errorf("%s:%d: %w", file, number, err))
		case u == nil:
		case isDefined:
			errs = append(errs, fmt.Errorf("%s:%d: user %s is already defined on line %d", file, number, name, 1+strings.Count(text[:first], "\n")))
		default:
			offsets[name] = uint32(end - len(line))
			x.addProfile(line, u)
		}
		if len(errs) == 20 {
			break
		}
	}
	x.sorted = make([]uint32, 0, len(offsets))
	x.slots = make([]uint32, 2<<bits.Len(uint(len(offsets))))
	for _, name := range slices.Sorted(maps.Keys(offsets)) {
		x.sorted = append(x.sorted, offsets[name])
		*x.findSlot(name) = offsets[name] + 1
	}
	return x, errlist.Join(errs)
}

// addProfile records the groups and the tenant of u, which was parsed from line. It copies them,
// because connected clients keep them and must not keep an outdated text in memory.
func (x *lineIndex) addProfile(line string, u *User) {
	_, _, key, _ := splitLine(line)
	if _, ok := x.profiles[key]; ok {
		return
	}
	for i, group := range u.Groups {
		u.Groups[i] = strings.Clone(group)
	}
	x.profiles[key] = User{Groups: slices.Clip(u.Groups), Superuser: u.Superuser, Tenant: strings.Clone(u.Tenant), Generation: u.Generation}
}

// splitLine splits the valid line at the start of text. profile is what lies between the hashes.
func splitLine(text string) (name, hash, profile, oldHash string) {
	line, _, _ := strings.Cut(text, "\n")
	name, line, _ = strings.Cut(line, ":")
	hash, profile, _ = strings.Cut(line, ":")
	const profileFields = 3
	if strings.Count(profile, ":") == profileFields {
		profile, oldHash, _ = strings.CutLast(profile, ":")
	}
	return strings.TrimSpace(name), strings.TrimSpace(hash), profile, strings.TrimSpace(oldHash)
}

func (x *lineIndex) nameAt(offset uint32) string {
	name, _, _ := strings.Cut(x.text[offset:], ":")
	return strings.TrimSpace(name)
}

func (x *lineIndex) userAt(offset uint32) User {
	name, hash, profile, oldHash := splitLine(x.text[offset:])
	u := x.profiles[profile]
	u.Name, u.Hash, u.OldHash, u.IsFromFile = name, PasswordHash(hash), PasswordHash(oldHash), x.isFromFile
	return u
}

// findSlot returns the slot of a name, or the empty slot in which it belongs.
func (x *lineIndex) findSlot(name string) *uint32 {
	for i := maphash.String(indexSeed, name); ; i++ { // more than half of the slots are empty
		if slot := &x.slots[i&uint64(len(x.slots)-1)]; *slot == 0 || x.nameAt(*slot-1) == name {
			return slot
		}
	}
}

// userSet holds users by name. It consists of the indexed texts of password files, and of the
// changes made since.
type userSet struct {
	indexes []*lineIndex // a user in an earlier index hides one with the same name in a later one
	// changed takes precedence over the indexes. A nil value means that the user was removed if an
	// index has the name. Otherwise it marks a name whose line is invalid.
	changed *btree.Map[string, *User]
}

func (s *userSet) copy() userSet { return userSet{s.indexes, s.changed.Clone()} }

// lookup returns the named user, without allocating.
func (s *userSet) lookup(name string) (User, bool) {
	switch u, isChanged := s.changed.Lookup(name); {
	case u != nil:
		return *u, true
	case isChanged:
		return User{}, false
	}
	return s.lookupIndexed(name)
}

func (s *userSet) lookupIndexed(name string) (User, bool) {
	for _, x := range s.indexes {
		if slot := *x.findSlot(name); slot != 0 {
			return x.userAt(slot - 1), true
		}
	}
	return User{}, false
}

// find returns a copy of the named user, or nil.
func (s *userSet) find(name string) *User {
	if u, ok := s.lookup(name); ok {
		return new(u)
	}
	return nil
}

// replace adds u under the given name, or removes the name if u is nil. It reports whether the name
// had a user or an invalid line.
func (s *userSet) replace(name string, u *User) (existed bool) {
	_, isIndexed := s.lookupIndexed(name)
	old, isChanged := s.changed.Lookup(name)
	if u != nil || isIndexed {
		s.changed.Set(name, u)
	} else {
		s.changed.Delete(name)
	}
	return old != nil || isChanged != isIndexed
}

// ascend calls visit for each user whose name sorts after the given one, until it returns false.
func (s *userSet) ascend(after string, visit func(*User) bool) {
	rest := make([][]uint32, len(s.indexes))
	for i, x := range s.indexes {
		rest[i] = x.sorted[sort.Search(len(x.sorted), func(k int) bool { return x.nameAt(x.sorted[k]) > after }):]
	}
	changedName, changedUser, hasChange := s.changed.SeekNext(after)
	for {
		var name string // the lowest remaining name
		var u *User
		if hasChange {
			name, u = changedName, changedUser
		}
		for i, x := range s.indexes {
			if len(rest[i]) > 0 && (name == "" || x.nameAt(rest[i][0]) < name) {
				u = new(x.userAt(rest[i][0]))
				name = u.Name
			}
		}
		if name == "" || u != nil && !visit(u) {
			return
		}
		if hasChange && changedName == name {
			changedName, changedUser, hasChange = s.changed.SeekNext(name)
		}
		for i, x := range s.indexes {
			if len(rest[i]) > 0 && x.nameAt(rest[i][0]) == name {
				rest[i] = rest[i][1:]
			}
		}
	}
}
