# published.pl PUBLISHED NEW: puts published builds into the new repository where a failure has left no higher one,
# and fails if a published file name has other contents.
use strict;
use warnings;

my ($published, $new) = @ARGV;
my @INDEXES = qw(Packages Sources);

sub read_parts {
  my ($file, $separator) = @_;
  local $/ = $separator;
  open my $in, '<', $file or die "$file: $!\n";
  return <$in>;
}

# Returns the version, the directory, the index entries and the files' checksums of each source package.
sub read_repository {
  my ($top) = @_;
  my %packages;
  for my $index (@INDEXES) {
    for (read_parts("$top/$index", '')) {
      my ($directory, $name) = m{^(?:Filename|Directory): (pool/[^/]+/([^/\s]+))}m or die "$top/$index names no file in pool:\n$_";
      my $package = $packages{$name} //= { directory => $directory, version => '', Packages => '', Sources => '' };
      $package->{$index} .= s/\n*\z/\n\n/r;
      if ($index eq 'Packages') {
        $package->{files}{ (/^Filename: (.+)/m)[0] } = (/^SHA256: (.+)/m)[0];
      } else {
        ($package->{version}) = /^Version: (.+)/m;
        $package->{files}{"$directory/$2"} = $1 while /^ ([\da-f]{64}) \d+ (.+)/mg;
      }
    }
  }
  return %packages;
}

sub run { system(@_) == 0 or die "@_ has failed\n" }

sub is_upgrade {
  my ($higher, $lower) = map { $_->{version} =~ s/~archive\.\w+$//r =~ s/\.r\d+\K\.[\da-f]{8}$//r } @_;
  return system('dpkg', '--compare-versions', $higher, 'gt', $lower) == 0;
}

my %before = read_repository($published);
my %now = read_repository($new);
for my $name (map { /^(\S+):/ } -e "$new/INCOMPLETE" ? read_parts("$new/INCOMPLETE", "\n") : ()) {
  my $kept = $before{$name} or next;
  next if $now{$name} && is_upgrade($now{$name}, $kept);
  run('rm', '-rf', "$new/$kept->{directory}");
  run('install', '-D', '-m', '644', '-t', "$new/$kept->{directory}", map { "$published/$_" } keys %{ $kept->{files} });
  $now{$name} = $kept;
  print "$name keeps its published version $kept->{version}\n";
}

my @changed;
for my $name (grep { $before{$_} } sort keys %now) {
  my ($old, $files) = ($before{$name}{files}, $now{$name}{files});
  push @changed, grep { $old->{$_} && $old->{$_} ne $files->{$_} } sort keys %$files;
}
die map({ "$_ is published with other contents\n" } @changed),
  qq(raise the "revision" of these source packages in SETTINGS, or the version of your own\n) if @changed;

for my $index (@INDEXES) {
  open my $out, '>', "$new/$index" or die "$new/$index: $!\n";
  print $out $now{$_}{$index} for sort keys %now;
  close $out or die "$new/$index: $!\n";
}
