// Prints how kstatus and an Argo CD health check judge the Kubernetes object on stdin.
//
//	health SCRIPT.lua < object.json
package main

import (
	"fmt"
	"io"
	"log"
	"os"

	lua "github.com/yuin/gopher-lua"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	luajson "layeh.com/gopher-json"
	"sigs.k8s.io/cli-utils/pkg/kstatus/status"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	text, err := io.ReadAll(os.Stdin)
	check(err)
	var object unstructured.Unstructured
	check(object.UnmarshalJSON(text))
	result, err := status.Compute(&object)
	check(err)

	// Argo CD uses this interpreter, and by default leaves out most of the standard library.
	state := lua.NewState(lua.Options{SkipOpenLibs: true})
	lua.OpenBase(state)
	value, err := luajson.Decode(state, text)
	check(err)
	state.SetGlobal("obj", value)
	check(state.DoFile(os.Args[1]))
	fmt.Println(result.Status, state.GetField(state.Get(-1), "status"))
}
