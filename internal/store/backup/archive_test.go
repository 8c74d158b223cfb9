package backup

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
)

// memoryTarget is an in-memory RestoreTarget.
type memoryTarget struct {
	files map[string]*bytes.Buffer
	full  error // error that Create returns
}

type kept struct{ *bytes.Buffer }

func (kept) Close() error { return nil }

func (t *memoryTarget) Begin(*Manifest) error {
	t.files = map[string]*bytes.Buffer{}
	return nil
}

func (t *memoryTarget) Create(f ManifestEntry) (io.WriteCloser, error) {
	b := &bytes.Buffer{}
	t.files[f.Name] = b
	return kept{b}, t.full
}

func (t *memoryTarget) String() string { return fmt.Sprintf("%q", t.files) }

func source(name, text string) SourceFile {
	return SourceFile{ManifestEntry{name, int64(len(text))}, func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(text)), nil }}
}

// sample returns an archive and the files in it.
func sample(t testing.TB) ([]byte, map[string]string) {
	t.Helper()
	rng := rand.New(rand.NewPCG(1, 2))
	noise := make([]byte, 2000)
	for i := range noise {
		noise[i] = byte(rng.Uint32())
	}
	in := map[string]string{
		"FORMAT": "one\n", "log/00000001.seg": string(noise), "log/00000002.seg": strings.Repeat("x", 3000), "state/000004.sst": "",
	}
	var b bytes.Buffer
	m := Manifest{DataFormat: 1, Millrace: "v1", Node: "n", Time: time.Unix(1e9, 0).UTC()}
	err := Write(&b, m, []SourceFile{
		source("FORMAT", in["FORMAT"]), source("log/00000001.seg", in["log/00000001.seg"]),
		source("log/00000002.seg", in["log/00000002.seg"]), source("state/000004.sst", ""),
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.Bytes(), in
}

func TestWriteAndRead(t *testing.T) {
	b, in := sample(t)
	var s memoryTarget
	m, err := Read(bytes.NewReader(b), &s)
	if err != nil || m.Format != Format || m.Node != "n" || m.Size() != 5004 || !m.Time.Equal(time.Unix(1e9, 0)) {
		t.Fatalf("%+v, %v", m, err)
	}
	for name, text := range in {
		if got := s.files[name]; got == nil || got.String() != text {
			t.Errorf("%s is not what was written", name)
		}
	}
	s.full = errors.New("no room")
	if _, err := Read(bytes.NewReader(b), &s); !errors.Is(err, s.full) || errors.Is(err, ErrDamaged) {
		t.Errorf("a target that fails: %v", err)
	}
	fails := errors.New("read error")
	short := source("FORMAT", "one\n")
	short.Size = 10
	bad := source("FORMAT", "")
	bad.Open = func() (io.ReadCloser, error) { return nil, fails }
	for _, s := range []SourceFile{short, bad} {
		var b bytes.Buffer
		if err := Write(&b, Manifest{}, []SourceFile{s}); err == nil {
			t.Error("a source that fails was written")
		}
		if _, err := Read(&b, &memoryTarget{}); err == nil {
			t.Error("what a source that fails left is an archive")
		}
	}
}

// An archive truncated at any point is rejected. One with any bit flipped is either rejected or
// yields the original files.
func TestDamagedArchivesAreRejected(t *testing.T) {
	b, _ := sample(t)
	var whole memoryTarget
	if _, err := Read(bytes.NewReader(b), &whole); err != nil {
		t.Fatal(err)
	}
	for n := range b {
		if _, err := Read(bytes.NewReader(b[:n]), &memoryTarget{}); err == nil {
			t.Errorf("cut at %d of %d: sound", n, len(b))
		}
		flipped := bytes.Clone(b)
		flipped[n] ^= 1 << (n % 8)
		var s memoryTarget
		if _, err := Read(bytes.NewReader(flipped), &s); err == nil && s.String() != whole.String() {
			t.Errorf("flipped at %d: sound", n)
		}
	}
	for _, more := range [][]byte{[]byte("x"), make([]byte, 1<<10), b} {
		if _, err := Read(bytes.NewReader(append(bytes.Clone(b), more...)), &memoryTarget{}); err == nil {
			t.Errorf("with %d bytes behind it: sound", len(more))
		}
	}
}

// entry is a file of a forged archive.
type entry struct {
	tar.Header
	text string
}

// forge builds an archive with arbitrary entries and valid checksums.
func forge(t testing.TB, manifest any, entries ...entry) []byte {
	t.Helper()
	var b bytes.Buffer
	z, err := zstd.NewWriter(&b)
	if err != nil {
		t.Fatal(err)
	}
	w := archiveWriter{tar: tar.NewWriter(z)}
	head, err := json.Marshal(manifest)
	if err == nil {
		err = w.add(manifestName, int64(len(head)), bytes.NewReader(head))
	}
	for _, e := range entries {
		if err != nil {
			break
		}
		if e.Typeflag == tar.TypeReg {
			err = w.add(e.Name, int64(len(e.text)), strings.NewReader(e.text))
		} else {
			err = w.tar.WriteHeader(&e.Header)
		}
	}
	if err == nil {
		err = w.add(sumsName, int64(w.sums.Len()), bytes.NewReader(bytes.Clone(w.sums.Bytes())))
	}
	if err = errors.Join(err, w.tar.Close(), z.Close()); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func plain(name, text string) entry {
	return entry{tar.Header{Typeflag: tar.TypeReg, Name: name}, text}
}

// A crafted archive cannot create a file that does not belong in a data directory.
func TestForgedNamesAreRejected(t *testing.T) {
	ok := func(names ...string) Manifest {
		m := Manifest{Format: Format}
		for _, n := range names {
			m.Files = append(m.Files, ManifestEntry{n, 1})
		}
		return m
	}
	var s memoryTarget
	if _, err := Read(bytes.NewReader(forge(t, ok("log/1.seg"), plain("log/1.seg", "x"))), &s); err != nil {
		t.Fatal("a forged archive without fault:", err)
	}
	for _, name := range []string{
		"../x", "/x", "/etc/passwd", "log/../../x", "log/../x", "log", "log/", "log/.", "log/..", "log//x", "./FORMAT", "log/a/b", "x/y", "LOCK",
		"log/LOCK", "state/LOCK", "RESTORING", "log/a\x00b", "log/a\nb", `log\x`, `..\x`, "log/-x", "log/é", "", "C:x", "log/" + strings.Repeat("a", 300),
	} {
		s = memoryTarget{}
		if _, err := Read(bytes.NewReader(forge(t, ok(name))), &s); !errors.Is(err, ErrDamaged) || len(s.files) > 0 {
			t.Errorf("%q: %v, %v", name, s.files, err)
		}
	}
	link := func(kind byte) entry {
		return entry{tar.Header{Typeflag: kind, Name: "log/1.seg", Linkname: "/etc/passwd"}, ""}
	}
	one := ok("log/1.seg")
	for what, b := range map[string][]byte{
		"a symbolic link":       forge(t, one, link(tar.TypeSymlink)),
		"a hard link":           forge(t, one, link(tar.TypeLink)),
		"a folder":              forge(t, one, link(tar.TypeDir)),
		"a device":              forge(t, one, link(tar.TypeChar)),
		"another name":          forge(t, one, plain("../x", "x")),
		"another length":        forge(t, one, plain("log/1.seg", "xx")),
		"one file too many":     forge(t, one, plain("log/1.seg", "x"), plain("log/2.seg", "x")),
		"one too few":           forge(t, one),
		"a name twice":          forge(t, ok("log/1.seg", "log/1.seg"), plain("log/1.seg", "x"), plain("log/1.seg", "x")),
		"a negative length":     forge(t, Manifest{Format: Format, Files: []ManifestEntry{{"log/1.seg", -1}}}),
		"no object":             forge(t, []int{1}),
		"another order of them": forge(t, ok("log/1.seg", "log/2.seg"), plain("log/2.seg", "x"), plain("log/1.seg", "x")),
	} {
		s = memoryTarget{}
		_, err := Read(bytes.NewReader(b), &s)
		if !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: %v", what, err)
		}
		if delete(s.files, "log/1.seg"); len(s.files) > 0 {
			t.Errorf("%s: wrote %v", what, s.files)
		}
	}
}

func TestUnsupportedFormatsAreRejected(t *testing.T) {
	var other bytes.Buffer
	z, err := zstd.NewWriter(&other)
	if err != nil {
		t.Fatal(err)
	}
	w := tar.NewWriter(z)
	if err := errors.Join(w.WriteHeader(&tar.Header{Name: "README"}), w.Close(), z.Close()); err != nil {
		t.Fatal(err)
	}
	for what, b := range map[string][]byte{
		"a newer version": forge(t, Manifest{Format: Format + 1}),
		"another tar":     other.Bytes(),
		"text":            []byte("this is a text and no archive at all"),
	} {
		if _, err := Read(bytes.NewReader(b), &memoryTarget{}); !errors.Is(err, ErrFormat) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := Read(bytes.NewReader(forge(t, Manifest{Format: Format + 1})), &memoryTarget{}); !strings.Contains(err.Error(), "format 6, and this version supports format 5") {
		t.Error(err)
	}
	var target memoryTarget
	if _, err := Read(bytes.NewReader(forge(t, Manifest{Format: 3})), &target); !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), "development build") || len(target.files) > 0 {
		t.Errorf("a backup of a development build: %v", err)
	}
}

// For any input, Read terminates and creates only files that belong in a data directory.
func FuzzRead(f *testing.F) {
	b, _ := sample(f)
	f.Add(b)
	f.Add(b[:len(b)/2])
	f.Add(forge(f, Manifest{Format: Format}))
	f.Fuzz(func(t *testing.T, b []byte) {
		var s memoryTarget
		if _, err := Read(bytes.NewReader(b), &s); err != nil && len(s.files) > 4 {
			t.Errorf("%d files", len(s.files))
		}
		for name := range s.files {
			if !validName.MatchString(name) {
				t.Errorf("created %q", name)
			}
		}
	})
}
