# Runs one unit of Redis's suite in this process, and writes the events that suite.py describes.
# Usage: tclsh tcl_driver.tcl UNIT PORT CLOSED_PORT [OPTION...], in a folder with Redis's tests/.
# PAUSE_MS in the environment is tcl_suite.py's --pause-ms.

namespace eval driver {
    proc slurp {path} {
        set file [open $path]
        try {read $file} finally {close $file}
    }

    variable options [lassign $::argv ::driver::unit ::driver::port ::driver::closed_port]
    variable skip [split [slurp skip] \n]
    variable events [open events a]
    variable current ""
    variable second 0
    # The connection that has just sent a command without waiting for its reply.
    variable unanswered ""
    # That command's head start, in milliseconds.
    variable pause 0
    fconfigure $events -buffering line

    proc printable {text} {
        string trim [regsub -all {[^ -~]+} [string range $text 0 1000] " "]
    }

    proc report {event {text ""}} {
        puts $::driver::events "$event\t$::driver::current\t[printable $text]"
    }
}

# Loads the suite without its main program, which distributes units to processes.
set argv [list --host 127.0.0.1 --port $driver::port --durable {*}$driver::options]
eval [regsub {\nif \{\$::client\} .*} [driver::slurp tests/test_helper.tcl] ""]
set ::test_server_fd ""

proc send_data_packet {fd status data {elapsed 0}} {
    if {$status eq "err"} {
        # The suite cuts ten characters off an exception's message; the trace has all of it.
        set lines [split $data \n]
        if {$::driver::current ne ""} {set lines [lrange $lines 1 end]} else {set status abort}
        if {[regexp {while executing|invoked from} $data]} {set lines [lrange $lines 1 end]}
        driver::report $status [regsub -all {\s+} [join $lines] " "]
    } elseif {$status in {testing ok done}} {
        driver::report $status
    }
}

# The suite's own version probes a fixed range, which other programs may use.
proc find_available_port {start count} {
    set listener [socket -server {} -myaddr 127.0.0.1 0]
    try {lindex [fconfigure $listener -sockname] 2} finally {close $listener}
}

# Redis spares external servers these blocks, because they change users or evict. Ours is a new one.
rename start_server suite_start_server
proc start_server {options code} {
    set block $::driver::unit:[incr ::driver::blocks]
    if {$block in {unit/acl:1 unit/acl-v2:1 unit/auth:1 unit/maxmemory:2}} {
        set options [string map {external:skip ""} $options]
    }
    tailcall suite_start_server $options $code
}

# The suite is that of Redis 7.0. Redis 8 keeps small lists and sets in a listpack.
rename assert_encoding suite_assert_encoding
proc assert_encoding {encoding key} {
    if {"[r type $key] $encoding [r object encoding $key]" ni
        {"list quicklist listpack" "set hashtable listpack"}} {
        suite_assert_encoding $encoding $key
    }
}

rename test suite_test
proc test {name args} {
    set id [driver::printable $name]
    if {[incr ::driver::runs($id)] > 1} {append id " (#$::driver::runs($id))"}
    if {$id in $::driver::skip} return
    set outer $::driver::current
    set ::driver::current $id
    try {uplevel 1 [list suite_test $name {*}$args]} finally {set ::driver::current $outer}
}

rename ::redis::__dispatch__raw__ ::redis::suite_dispatch
proc ::redis::__dispatch__raw__ {id method argv} {
    set command [string tolower $method]
    if {[clock seconds] != $::driver::second} {
        set ::driver::second [clock seconds]
        ::driver::report alive
    }
    if {$::driver::pause && $::driver::unanswered ni [list "" $id]} {after $::driver::pause}
    if {$command ne "flush"} {
        set is_script [regexp {^(eval|fcall)} $command]
        set ::driver::pause [expr {$::env(PAUSE_MS) * ($is_script ? 20 : 1)}]
    }
    set ::driver::unanswered [expr {$::redis::deferred($id) && $command ne "read" ? $id : ""}]
    # Tests name an unreachable primary by a fixed address, where another program may listen.
    if {$command in {replicaof slaveof} && [string is integer -strict [lindex $argv 1]]} {
        set argv [list 127.0.0.1 $::driver::closed_port]
    }
    tailcall ::redis::suite_dispatch $id $method $argv
}

if {[catch {execute_test_file $driver::unit}]} {driver::report abort $::errorInfo}
