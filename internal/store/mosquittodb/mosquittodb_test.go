package mosquittodb

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// readFiles returns the files that each version of Mosquitto wrote for writeRichSessions in
// test/cluster. To add one, run TestImportKeepsPropertiesOptionsAndQoS2State with
// MILLRACE_TEST_KEEP_MOSQUITTO_DB set to its path.
func readFiles(tb testing.TB) map[string][]byte {
	paths, _ := filepath.Glob("testdata/*.db")
	files := map[string][]byte{}
	for _, path := range paths {
		files[path], _ = os.ReadFile(path)
	}
	if len(files) == 0 {
		tb.Fatal("no files")
	}
	return files
}

func describe(db *Database) string {
	var lines []string
	for _, m := range db.Retained {
		lines = append(lines, fmt.Sprintf("%s %s qos=%d by %s/%s expires=%t props=%d", m.Topic, m.Payload, m.QoS, m.ClientID, m.User, m.Expires != 0, len(m.Properties)))
	}
	slices.Sort(lines)
	for _, s := range db.Sessions {
		lines = append(lines, fmt.Sprintf("%s/%s expiry=%d %v", s.ClientID, s.User, s.Expiry, s.Filters))
		for _, d := range slices.Concat(s.Outbound, s.Inbound) {
			lines = append(lines, fmt.Sprintf("- %s qos=%d id=%d stage=%d subscription=%d", d.Message.Topic, d.QoS, d.PacketID, d.Stage, d.SubscriptionID))
		}
	}
	return strings.Join(lines, "\n")
}

func TestFilesOfMosquitto(t *testing.T) {
	const want = `/zero 0 qos=0 by pub/ben expires=false props=0
state/a a qos=1 by pub/ben expires=true props=28
flight/ expiry=4294967295 [{flight/# 0 2 false false}]
- flight/x qos=2 id=1 stage=2 subscription=0
- flight/x qos=2 id=2 stage=1 subscription=0
- flight/x qos=1 id=3 stage=1 subscription=0
- options/y qos=2 id=77 stage=1 subscription=0
options/anna expiry=3600 [{options/# 300 1 true true}]
- options/x qos=1 id=1 stage=0 subscription=300`
	for path, data := range readFiles(t) {
		db, err := Parse(data)
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		if got := describe(db); got != want || !db.AtShutdown || len(db.Orphans) > 0 || db.Truncation != "" {
			t.Errorf("%s: at shutdown %t, %d orphans:\n%s", path, db.AtShutdown, len(db.Orphans), got)
		}
	}
}

// A file that is cut anywhere after its first retained message is refused or has orphans.
func TestTruncationIsDetected(t *testing.T) {
	for path, data := range readFiles(t) {
		for size := range data {
			db, err := Parse(data[:size])
			if err == nil && len(db.Orphans) == 0 && strings.Contains(string(data[:size]), "state/a") {
				t.Errorf("%s: %d of %d bytes pass", path, size, len(data))
			}
		}
	}
}

// A deletion explains only the earlier messages of its topic.
func TestDeletedRetainedMessageIsNoOrphan(t *testing.T) {
	var p parser
	for i, text := range []string{"a=1", "a=", "b=", "b=2", "c=3"} {
		name, payload, _ := strings.Cut(text, "=")
		p.order = append(p.order, &StoredMessage{id: uint64(i + 1), Topic: []byte(name), Payload: []byte(payload), Retain: true})
	}
	if got := p.findOrphans(); !slices.Equal(got, p.order[3:]) {
		t.Errorf("got %d orphans, want b and c", len(got))
	}
}

func TestUnknownFilesAreRefused(t *testing.T) {
	for _, data := range readFiles(t) {
		for _, c := range []struct {
			at    int
			value byte
			want  string
		}{
			{3, 'M', "not a Mosquitto database"},
			{headerSize - 1, 5, "Mosquitto 1"},
			{headerSize - 1, 7, "unknown format version 7"},
			{headerSize + 7, 12, "do not match"}, // the configuration chunk of 32-bit x86
			{headerSize + 27, 9, "type 9 is unexpected"},
			{headerSize + 28, 0xFF, "truncated"},
			{headerSize + 39, 0xFF, "not in the file"},
			{headerSize + 47, 1, "big-endian"},
		} {
			changed := slices.Clone(data)
			changed[c.at] = c.value
			if _, err := Parse(changed); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("byte %d: %v, want %q", c.at, err, c.want)
			}
		}
	}
}

func TestUsernamesThatMosquittoRepeats(t *testing.T) {
	var p parser
	var got []string
	for _, field := range []string{"anna", "anna", "anna\x00other", "anna", "anna\x00other", "ben", ""} {
		var s StoredSession
		p.readUser(&s, []byte(field))
		got = append(got, fmt.Sprint(s.User, ":", s.MayBeAnonymous))
	}
	if want := "[anna:false anna:false :false anna:true :false ben:false :false]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

func FuzzParse(f *testing.F) {
	for _, data := range readFiles(f) {
		f.Add(data)
		f.Add(data[:len(data)/2])
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if db, err := Parse(data); err == nil {
			describe(db) // follows every reference
		}
	})
}
