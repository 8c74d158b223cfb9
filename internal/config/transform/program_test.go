package transform

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"
)

var arrival = time.Date(2026, 3, 14, 9, 30, 0, 250e6, time.UTC)

// evaluate returns the rows for a payload as lines of JSON, or the error.
func evaluate(s Spec, payload string) string {
	p, problems := Compile(s)
	if problems != nil {
		return "compile: " + problems[0].Error()
	}
	m := &Input{ID: "m1", Topic: "tele/plug/SENSOR", Payload: []byte(payload), Time: arrival, ClientID: "plug", QoS: 1}
	rows, _, err := new(Evaluator).Evaluate(p, m)
	if err != nil {
		return "error: " + err.Error()
	}
	var lines []string
	for _, row := range rows {
		if len(row) == 0 {
			row = Row{"unchanged"}
		}
		lines = append(lines, string(AppendObject(nil, s.Columns, row)))
	}
	return strings.Join(lines, "\n")
}

func evaluateColumn(expression, payload string) string {
	got := evaluate(Spec{Columns: []Column{{"v", expression}}}, payload)
	if value, ok := strings.CutPrefix(got, `{"v":`); ok {
		return strings.TrimSuffix(value, "}")
	}
	return got
}

func TestColumnValues(t *testing.T) {
	for _, c := range []struct{ expression, payload, want string }{
		{"payload.ENERGY.Power", `{"ENERGY":{"Power":12.5}}`, "12.5"},
		{"payload.ENERGY.Power", `{}`, "null"},
		{"payload?.a?.b ?? 7", `{"a":3}`, "7"},
		{`payload["a.b"] + payload["*"] + payload["#"] + payload["@this"]`, `{"a":{"b":9},"a.b":1,"*":2,"#":3,"@this":4}`, "10"},
		{`payload["a|b"]`, `{"a":{"b":1}}`, "null"},
		{"payload.a", `"{\"a\":1}"`, "null"},
		{"payload.list[1].v + payload.list[-1].v", `{"list":[{"v":1},{"v":2},{"v":4}]}`, "6"},
		{"payload[levels[1]].on", `{"plug":{"on":true}}`, "true"},
		{"levels[7]", ``, "null"},
		{"payload.a", ``, "null"},
		{"payload", "{\"b\": 1,\n\"a\": 1.10}\n", `{"b":1,"a":1.10}`},
		{"payload", "ON", `"ON"`},
		{"payload", "\xff", `"/w=="`},
		{"text", "\xff", "null"},
		{"[id, topic, time, client_id, username, qos, retain, properties.unit]", "", `["m1","tele/plug/SENSOR","2026-03-14T09:30:00.25Z","plug",null,1,false,null]`},
		{"time.UnixMilli()", "", "1773480600250"},
		{`time.In(timezone("Asia/Tokyo")).Add(duration("1h")).Format("15:04")`, "", `"19:30"`},
		{"payload.v / 1000", `{"v":2985}`, "2.985"},
		{"sum(map(filter(payload, # > 1), # * 2))", "[1,2,3]", "10"},
		{`[topic matches "^tele/", payload.a matches "x", trim(" a "), trim("-a-", "-"), int("7"), int(7.9)]`, "{}", `[true,false,"a","a",7,7]`},
		{"let x = payload.v; x * x", `{"v":3}`, "9"},

		// Integers stay integers.
		{"string(payload.n)", `{"n":12345678}`, `"12345678"`},
		{"string(payload.n)", `{"n":12345678.0}`, `"12345678"`},
		{"payload.port == 1", `{"port":1}`, "true"},
		{"payload.n", `{"n":18446744073709551615}`, "18446744073709551615"},
		{"string(payload.n)", `{}`, "null"},

		// A range includes fractions.
		{"payload in 18..24", "21.5", "true"},
		{"payload not in 18..24", "24.5", "true"},

		// Objects have a fixed order.
		{"keys(payload)", `{"f":1,"e":2,"d":3,"c":4,"b":5,"a":6}`, `["a","b","c","d","e","f"]`},
		{"values(payload)", `{"f":1,"e":2,"d":3,"c":4,"b":5,"a":6}`, `[6,5,4,3,2,1]`},
		{"toPairs(payload)", `{"c":1,"b":2,"a":3}`, `[["a",3],["b",2],["c",1]]`},
		{"uniq(payload)", `[1,1.0,"1",[2],[2]]`, `[1,"1",[2]]`},

		// Weekdays and months are numbers to operators, and keep their methods.
		{"[time.Weekday() == 6, time.Month() != 3, time.Weekday() in 1..5, time.Month() + 1]", "", "[true,false,false,4]"},
		{`let d = parseTime(payload, "s").Weekday(); [d == 2, d in [1, 2], 2 in [d], d in 1..5, d > 1, d.String()]`, "1700000000", `[true,true,true,true,true,"Tuesday"]`},
		{`[duration("-90m").Abs(), duration("90m").Hours(), date("2026-01-02").Year(), timezone("UTC").String()]`, "", `[5400,1.5,2026,"UTC"]`},

		// Tasmota sends local times without an offset.
		{`parseTime(payload.Time, "Europe/Berlin")`, `{"Time":"2026-07-01T12:00:00"}`, `"2026-07-01T10:00:00Z"`},
		{`parseTime(payload.Time, "Europe/Berlin")`, `{"Time":"2026-07-01 12:00:00.5-04:00"}`, `"2026-07-01T16:00:00.5Z"`},
		{`parseTime(payload, "ms")`, "1773480600250", `"2026-03-14T09:30:00.25Z"`},
		{`parseTime(payload, "s")`, "1773480600.25", `"2026-03-14T09:30:00.25Z"`},
		{`parseTime(payload.missing, "s") ?? time`, "{}", `"2026-03-14T09:30:00.25Z"`},

		// Binary frames.
		{"intBE(fromBase64(payload.data), 1, 2) / 10", `{"data":"Af84"}`, "-20"},
		{"[uintLE(bytes, 0, 2), uintBE(bytes, 0, 2), intLE(bytes, 1, 1), bytes[1]]", "\x01\xff", "[65281,511,-1,255]"},
		{`floatBE(fromHex("41ad999a"), 0, 4)`, "", "21.7"},
		{"toHex(bytes)", "\x01\xff", `"01ff"`},
	} {
		if got := evaluateColumn(c.expression, c.payload); got != c.want {
			t.Errorf("%s on %q: got %s, want %s", c.expression, c.payload, got, c.want)
		}
	}
}

func TestAllMethodsOfTimesCanBeCalled(t *testing.T) {
	seen := map[reflect.Type]bool{}
	var visit func(expression string, of reflect.Type)
	visit = func(expression string, of reflect.Type) {
		if seen[of] {
			return
		}
		seen[of] = true
		for m := range of.Methods() {
			var calls []string
			untyped := `(true ? ` + expression + ` : "")`
			if of.Kind() != reflect.Pointer { // get dereferences its argument
				calls = append(calls, fmt.Sprintf("get(%s, %q)", untyped, m.Name))
			}
			if m.Type.NumIn() == 1 && m.Type.NumOut() == 1 {
				// The compiler resolves the first of these calls, and the machine resolves the
				// second.
				direct := expression + "." + m.Name + "()"
				calls = append(calls, direct, untyped+"."+m.Name+"()")
				visit(direct, m.Type.Out(0))
			}
			for _, call := range calls {
				if got := evaluateColumn(call+" != nil", ""); got != "true" {
					t.Errorf("%s: got %s", call, got)
				}
			}
		}
	}
	visit("time", reflect.TypeFor[time.Time]())
	visit("(time - time)", reflect.TypeFor[time.Duration]())
}

func TestErrorsNameTheCause(t *testing.T) {
	for _, c := range []struct{ expression, payload, want string }{
		{"temperature", "", "compile: columns: unknown name temperature, at character 1 of the expression; to read a payload field, write payload.NAME"},
		{"payload.a +", "", "compile: columns: unexpected token"},
		{"topic * 2", "", "compile: columns: invalid operation"},
		{`time.Weekday() == "Monday"`, "", "compile: columns: invalid operation"},
		{"now()", "", "Use the variable 'time'"},
		{"item.a", "", "only in 'where' and 'columns', and only if the route sets 'each'"},
		{"$env", "", "$env is not available"},
		{"topic matches payload.a", "", "must be a string literal"},
		{"uintBE(bytes)", "", "compile: columns: not enough arguments"},
		{"payload.temp < 5", `{}`, "a field is missing or null"},
		{"payload.temp > 50", `{"temp":"unavailable"}`, "error: column v: invalid operation: string > int"},
		{"payload.temp", `{"temp":21`, "not valid JSON"},
		{"1 / payload", "0", "not a finite number"},
		{"payload", "1e999", "not a finite number"},
		{"parseTime(payload.Time)", `{"Time":"2026-07-01T12:00:00"}`, "pass its time zone"},
		{`parseTime(payload.Time, "Mars")`, `{"Time":"2026-07-01T12:00:00"}`, "unknown time zone"},
		{"parseTime(payload)", "17", "needs a unit"},
		{`parseTime(payload, "s")`, "1773480600250", "not a valid Unix time in the specified unit"},
		{"uintBE(bytes, 1, 2)", "ab", "2-byte number at offset 1; the data is 2 bytes long"},
	} {
		if got := evaluateColumn(c.expression, c.payload); !strings.Contains(got, c.want) || strings.Contains(got, "\n") {
			t.Errorf("%s on %q: got %s, want one line with %q", c.expression, c.payload, got, c.want)
		}
	}
}

func TestWhereAndEachSelectRows(t *testing.T) {
	const uplink = `{"port":2,"rx":[{"rssi":-60},{"rssi":-110},{"rssi":-70}]}`
	columns := []Column{{"n", "index"}, {"rssi", "item.rssi"}}
	for _, c := range []struct {
		spec Spec
		want string
	}{
		{Spec{Where: "payload.port == 2"}, `"unchanged"`},
		{Spec{Where: "payload.port == 1"}, ""},
		{Spec{Where: "payload.missing"}, ""},
		{Spec{Where: "payload.port"}, "error: where: the result is the number 2, not true or false"},
		{Spec{Where: "topic"}, "compile: where: the result must be true or false, but has type string"},
		{Spec{Each: "payload.rx", Where: "item.rssi > -100", Columns: columns}, `{"n":0,"rssi":-60}` + "\n" + `{"n":2,"rssi":-70}`},
		{Spec{Each: "payload.rx[1:2]"}, `{"rssi":-110}`},
		{Spec{Each: "payload.missing"}, ""},
		{Spec{Each: "payload.port", Where: "payload.port == 1"}, ""},
		{Spec{Each: "payload.port"}, "error: each: the result is the number 2, not an array; use toPairs to iterate over an object"},
		{Spec{Each: "1..10001"}, "error: each: the array has 10001 items; the limit is 10000"},
	} {
		if got := evaluate(c.spec, uplink); got != c.want {
			t.Errorf("%+v: got %s, want %s", c.spec, got, c.want)
		}
	}
}

func TestEvaluationIsBounded(t *testing.T) {
	numbers := "[" + strings.Repeat("1,", 2000) + "1]"
	for _, c := range []struct{ expression, payload, want string }{
		{"count(payload, count(payload, true) > 0)", numbers, "limit of"},
		{"len(map(payload, payload))", numbers, "limit of"},
		{`text matches "^.{0,900}x"`, strings.Repeat("a", 100_000), "limit of one million"},
		{"trim(text, text)", numbers, "at most 256 bytes"},
		{"int(payload)", "1e30", "out of range"},
		{"len(1..2000000)", "", "budget"},
		{`len(repeat("a", 2000000))`, "", "budget"},
		{"len(payload)", strings.Repeat("[", 70) + strings.Repeat("]", 70), "levels deep"},
	} {
		if got := evaluateColumn(c.expression, c.payload); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %.80s, want an error with %q", c.expression, got, c.want)
		}
	}
	if got := evaluate(Spec{Each: "payload", Columns: []Column{{"v", "text"}}}, numbers); !strings.Contains(got, "exceed the limit of 4210316 bytes") {
		t.Errorf("got %.80s, want an error about the size of the rows", got)
	}
	e := Evaluator{evaluation: evaluation{message: new(Input), firstCharged: time.Now().Add(-2 * maxDuration)}}
	if err := e.charge(1); err != errTooSlow {
		t.Errorf("got %v after the time limit", err)
	}
}

func BenchmarkEvaluate(b *testing.B) {
	p, _ := Compile(Spec{Where: "payload.temperature != nil", Columns: []Column{{"time", "time"}, {"room", "levels[1]"}, {"celsius", "payload.temperature"}}})
	m := &Input{Topic: "zigbee2mqtt/kitchen", Time: arrival, Payload: []byte(`{"battery":97,"humidity":48.2,"linkquality":120,"temperature":21.7,"voltage":2985}`)}
	var e Evaluator
	for b.Loop() {
		if rows, _, err := e.Evaluate(p, m); len(rows) != 1 {
			b.Fatal(err)
		}
	}
}
