//! Checks that each `[[template]]` has a name and a VMID of its own, and a storage.

use super::SiteValidator;

impl SiteValidator<'_> {
    pub(super) fn check_templates(&self) {
        let (site, findings) = (self.site, self.findings);
        if findings.has_error("template") {
            return;
        }

        for (index, template) in site.template.iter().enumerate() {
            let key = format!("template[{index}].name");
            let mut earlier = site.template[..index].iter();
            if earlier.any(|it| it.name == template.name || it.vmid == template.vmid) {
                let problem = "an earlier template has the same name or vmid";
                findings.report_problem(&key, problem, "change one of them");
            }
            if template.storage.is_none() && !site.moosefs.enable && !site.ceph.enable {
                let fix = "name a shared storage in this template's key `storage`";
                findings.report_problem(&key, "the site has neither MooseFS nor Ceph", fix);
            }
            if site.site.ssh_keys.is_empty() {
                findings.warn(&key, "nobody can log in to a clone: set site.ssh_keys");
            }
        }
    }
}
