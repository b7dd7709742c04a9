# Merges Go coverage profiles into the file named by the variable profile, and prints the statement coverage of each
# top-level directory. Generated code and test helpers are left out.
/^mode:|\.pb\.go:|^ssi\/lab\/cover\.go:/ { next }
/^ssi\/(test|cfs\/(cfstest|reserve\/reservetest)|internal\/(lincheck|simnet|testkit|tools|vmtest))\// { next }
{
	statements[$1] = $2
	if ($3 > 0) hit[$1] = 1
}
END {
	print "mode: set" >profile
	for (block in statements) {
		n = statements[block]
		print block, n, hit[block] + 0 >profile
		top = split(block, path, "/") > 2 ? path[2] : "."
		total[top] += n
		covered[top] += n * hit[block]
		total["(all)"] += n
		covered["(all)"] += n * hit[block]
	}
	for (top in total)
		printf "%-12s %5.1f%% of %d statements\n", top, 100 * covered[top] / total[top], total[top] | "sort"
}
