# Adds up the lines that tests have run, from a report of llvm-cov in the format of lcov. `crates`
# lists the crates' directories, relative to `root`. The tests at the end of a file don't count.
# Fails if a crate is missing from the report, or if at most four fifths of the lines were run.

# The number of the first line of a file's tests.
function tests_begin(file,    line, before, number, found) {
    while (!found && (getline line < file) > 0) {
        number++
        if (before == "#[cfg(test)]" && line ~ /^(pub\(crate\) )?mod [a-z_]+ \{/) found = number
        before = line
    }
    close(file)
    return found ? found : 1000000
}

function row(name, run, all) {
    return sprintf("%-24s %6d of %6d lines  %5.1f %%", name, run, all, 100 * run / all)
}

BEGIN {
    count = split(crates, names, " ")
    for (i = 1; i <= count; i++) counts[names[i]] = 1
}

/^SF:/ {
    file = substr($0, 4)
    crate = index(file, root) == 1 ? substr(file, length(root) + 1) : ""
    sub(/\/src\/.*$/, "", crate)
    if (crate in counts) end = tests_begin(file)
}

/^DA:/ && crate in counts {
    split(substr($0, 4), of, ",")
    if (of[1] + 0 < end) {
        all[crate]++
        run[crate] += (of[2] + 0 > 0)
    }
}

END {
    for (i = 1; i <= count; i++) {
        if (!(names[i] in all)) {
            print "no line of " names[i] " was counted"
            exit 1
        }
        print row(names[i], run[names[i]], all[names[i]])
        all_run += run[names[i]]
        all_lines += all[names[i]]
    }
    print row("all", all_run, all_lines)
    exit all_run / all_lines <= 0.8
}
