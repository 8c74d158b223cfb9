package check

import "fmt"

// maxFindings is the maximum number of violations reported. A broken run can have millions, and the
// first ones are the most useful.
const maxFindings = 50

// violations collects the descriptions of rule violations.
type violations struct {
	list []string
	more int
}

func (v *violations) add(format string, args ...any) {
	if len(v.list) == maxFindings {
		v.more++
		return
	}
	v.list = append(v.list, fmt.Sprintf(format, args...))
}

func (v *violations) done() []string {
	if v.more > 0 {
		return append(v.list[:len(v.list):len(v.list)], fmt.Sprintf("and %d more", v.more))
	}
	return v.list
}
