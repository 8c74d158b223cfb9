package sparkplug

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/millrace-mq/millrace/test/support/wire"
)

// The first four samples were encoded by Eclipse Tahu's sparkplug-payload 1.0.3, which cannot
// decode its own data set.
var samples = map[string]string{
	"0880d095ffbc31120b0a0161200150fbffffff0f120b0a0162200250d4fdffff0f120b0a016320035090ddfbff0f12100a0164200458fbffffffffffffffff01120b0a016520075880d0acf30e12100a0166200858ffffffffffffffffff01120a0a0167200965cdcca841120e0a0168200a69000000000000f87f12070a0169200b700112090a016a200c7a026f6e120c0a016b200d5880d095ffbc31120a0a016c2011820102010212070a016d200338011800": `a=-5 b=-300 c=-70000 d=-5 e=4000000000 f="18446744073709551615" g=21.1 h="NaN" i=true j="on" k="2023-11-14T22:13:20.000Z" l="AQI=" m=null`,

	"12310a016420108a012908031201631201741201731801180d180c22160a0608fbffffff0f0a071080d095ffbc310a03320178": `d=[{"c":-5,"s":"x","t":"2023-11-14T22:13:20.000Z"}]`,
	"122c0a0470756d702013920121120d0a0372706d200250f9ffffff0f1a080a0170100c420176220450756d702800":           `pump="Pump" pump/rpm=-7`,
	birthSample: "Heat=-4",

	"12080a0161200150fb01":                     "a=-5", // the sign is not extended
	"120c0a01612017820104d08a3075":             "a=[-30000,30000]",
	"120e0a016120208201060c00000034d0":         "a=[false,false,true,true,false,true,false,false,true,true,false,true]",
	"120e0a01612020820106ff00000034d0":         `a="/wAAADTQ"`, // fewer elements than declared
	"12120a0161202182010a4142430068656c6c6f00": `a=["ABC","hello"]`,
	dataSample: "alias 7=4294967293",
}

const (
	birthSample = "12220a0448656174100720024a100a07656e67556e69741205080c42014350fcffffff0f"
	dataSample  = "1208100750fdffffff0f" // only an alias and a raw value
)

func decoded(t *testing.T, sample string, birth Birth) *Payload {
	t.Helper()
	b, _ := hex.DecodeString(sample)
	p, err := new(Decoder).Decode(b, birth)
	if err != nil {
		t.Fatalf("%s: %v", sample, err)
	}
	return p
}

func TestDecode(t *testing.T) {
	for sample, want := range samples {
		if got := decoded(t, sample, Birth{}).String(); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	for _, text := range []string{"", "hello", "x1", `{"a": 1}`, "\x12\x05\x0a"} {
		if p, err := new(Decoder).Decode([]byte(text), Birth{}); err == nil {
			t.Errorf("%q is taken for %+v", text, p)
		}
	}
}

func TestBirthResolvesAliases(t *testing.T) {
	got, _ := json.Marshal(decoded(t, dataSample, decoded(t, birthSample, Birth{}).Birth()))
	if want := `{"metrics":[{"name":"Heat","alias":7,"type":"Int16","unit":"C","value":-3}]}`; string(got) != want {
		t.Errorf("%s, want %s", got, want)
	}
}

func TestAmbiguousMetricsStayUnresolved(t *testing.T) {
	metric := wire.SparkplugMetric
	for _, c := range []struct{ birth, data, want string }{
		{metric("a", 1, 0), metric("", 1, -1) + metric("b", 0, 1), "<nil>"},
		{metric("a", 1, 0), metric("", 2, 1), "alias 2 has no name"},
		{metric("a", 1, 0) + metric("b", 1, 0) + metric("a", 1, 0), metric("", 1, 1), "alias 1 has no name"},
		{metric("", 1, 0), metric("", 1, 1), "alias 1 has no name"},
		{metric("a", 1, 0), metric("", 0, 1), "metric 0 has neither a name nor an alias"},
		{metric("a", 1, 0), "\x12\x09\x0a\x01b\x50\xff\xff\xff\xff\x0f", `the metric "b" has no data type, so its sign is unknown`},
	} {
		birth := decoded(t, hex.EncodeToString([]byte(c.birth)), Birth{}).Birth()
		if got := fmt.Sprint(decoded(t, hex.EncodeToString([]byte(c.data)), birth).CheckResolved()); got != c.want {
			t.Errorf("%q after %q: %s, want %s", c.data, c.birth, got, c.want)
		}
	}
}

func TestItemsHaveNativeValues(t *testing.T) {
	for sample, text := range samples {
		if !strings.HasPrefix(text, "a=-5 b=") {
			continue
		}
		var got []string
		for _, item := range decoded(t, sample, Birth{}).Items(time.Time{}) {
			m := item.(map[string]any)
			got = append(got, fmt.Sprintf("%T %v", m["value"], m["number"]))
			if at := m["time"].(time.Time); at.UnixMilli() != 1700000000000 {
				t.Errorf("%s has the time %s, want that of the payload", m["name"], at)
			}
		}
		want := "int -5, int -300, int -70000, int -5, int 4000000000, uint64 18446744073709551615, float64 21.1, string <nil>, bool 1, string <nil>, time.Time <nil>, []uint8 <nil>, <nil> <nil>"
		if strings.Join(got, ", ") != want {
			t.Errorf("%s, want %s", strings.Join(got, ", "), want)
		}
	}
}

// compress returns an envelope for payload. An empty algorithm is omitted.
func compress(algorithm string, payload []byte) []byte {
	var body bytes.Buffer
	var w io.WriteCloser = zlib.NewWriter(&body)
	if algorithm == "GZIP" {
		w = gzip.NewWriter(&body)
	}
	w.Write(payload)
	w.Close()
	b := protowire.AppendBytes(append(protowire.AppendString([]byte{0x22}, compressedUUID), 0x2a), body.Bytes())
	if algorithm != "" {
		b = protowire.AppendBytes(append(b, 0x12), protowire.AppendString([]byte("\x0a\x09algorithm\x7a"), algorithm))
	}
	return b
}

func TestCompressedPayloads(t *testing.T) {
	plain := []byte(wire.SparkplugMetric("a", 1, -5))
	for _, c := range []struct {
		payload []byte
		want    string
	}{
		{compress("", plain), "a=-5"}, {compress("GZIP", plain), "a=-5"}, {compress("deflate", plain), "a=-5"},
		{compress("LZ4", plain), "only GZIP and DEFLATE"}, {compress("gzip", plain), "not valid GZIP data"},
		{compress("", compress("", plain)), "more than once"}, {compress("GZIP", make([]byte, maxDecompressed+1)), "limit of 16 MiB"},
		{compress("GZIP", bytes.Repeat([]byte{0x12, 0}, 100_000)), "per compressed byte"},
	} {
		p, err := new(Decoder).Decode(c.payload, Birth{})
		if got := fmt.Sprint(p, err); !strings.Contains(got, c.want) {
			t.Errorf("%s, want %s", got, c.want)
		}
	}
}

func TestDecoderIsBounded(t *testing.T) {
	var d Decoder
	empty := bytes.Repeat([]byte{0x12, 0}, maxValues*2/3)
	if _, err := d.Decode(empty, Birth{}); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Decode(empty, Birth{}); !errors.Is(err, errTooMuch) {
		t.Errorf("a second time: %v", err)
	}
}

// Every decoded payload can be encoded as JSON.
func FuzzDecode(f *testing.F) {
	for sample := range samples {
		b, _ := hex.DecodeString(sample)
		f.Add(b)
		f.Add(compress("GZIP", b))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, err := new(Decoder).Decode(b, Birth{}); err == nil {
			if _, err := json.Marshal(p); err != nil {
				t.Error(err)
			}
		}
	})
}
