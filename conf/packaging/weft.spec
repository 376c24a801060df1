# Packages the files that conf/packaging/build has staged. That script defines the weft_* macros.
%global debug_package %{nil}
%global _build_id_links none
# The files are already stripped and compressed.
%global __os_install_post %{nil}

Name: weft
Version: %{weft_version}
Release: 1
Summary: %{weft_summary}
License: Apache-2.0
Requires: nftables

%description
%{weft_description}

%install
mkdir -p %{buildroot}
cp -a "%{weft_root}/." %{buildroot}

%preun -f %{weft_scripts}/prerm

%posttrans -f %{weft_scripts}/postinst

%files
%dir /etc/weft
%dir /etc/weft/manifests
/usr/bin/*
/usr/lib/systemd/network/*
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/weft
/usr/share/fish/vendor_completions.d/weft.fish
/usr/share/zsh/site-functions/_weft
%doc /usr/share/doc/weft
/usr/share/man/man1/*
